"""Every order of events of two and three cores (`tests/mutation` breaks rules for it to find)."""

from __future__ import annotations

import json

import pytest

from quorum._core import election
from tests.simulation.raft.__main__ import main
from tests.simulation.raft.exhaustive import Budget, Search
from tests.simulation.raft.local import Servers, digest, fork


def searched(nodes, depth, **budget):
    """A search of this size."""
    once = {"requests": 0, "heartbeats": 0, "crashes": 0, "repeats": 0, "timeouts": 1}
    search = Search(nodes, Budget(**{**once, **budget}))
    search.run(depth)
    return search


@pytest.mark.long
@pytest.mark.parametrize(
    ("budget", "depth"),
    [
        ({"requests": 1, "heartbeats": 1}, 28),
        ({"requests": 2, "repeats": 1}, 35),
        ({"reads": 1, "heartbeats": 1}, 27),
        ({"changes": 1, "heartbeats": 1, "crashes": 1}, 31),
        ({"protected": True, "heartbeats": 1, "crashes": 1}, 29),
    ],
    ids=["heartbeat", "repeat", "read", "change", "protected"],
)
def test_two_servers_keep_all_invariants_in_every_interleaving(budget, depth):
    """The search exhausts a small budget, and its longest history is not trivial."""
    search = searched(2, 100, **budget)

    assert (None, True, depth) == (search.violation, search.complete, search.depth)
    assert search.states > 2000


@pytest.mark.long
def test_two_servers_keep_all_invariants_up_to_depth_13_with_everything_allowed():
    """The budget is two timeouts each, a request, a heartbeat, a crash and a duplicate."""
    search = Search(2, Budget())
    search.run(13)

    assert (None, 13) == (search.violation, search.depth)
    assert search.states > 100_000


@pytest.mark.long
def test_three_servers_keep_all_invariants_up_to_depth_11():
    """The budget is one timeout per server and one crash."""
    search = searched(3, 11, crashes=1)

    assert (None, 11) == (search.violation, search.depth)
    assert search.states > 10_000


def test_thrifty_rounds_keep_all_invariants_up_to_depth_8():
    """An established leader of three servers gets a write and a read."""
    budget = {"requests": 1, "reads": 1, "heartbeats": 1, "timeouts": 0, "instant_disks": True}
    search = searched(3, 8, thrifty=True, established=True, **budget)

    assert (None, 8) == (search.violation, search.depth)


@pytest.mark.long
@pytest.mark.parametrize(
    ("nodes", "budget", "depth"),
    [
        (3, {"timeouts": 0, "crashes": 1}, 11),
        (3, {"instant_disks": True}, 9),
        (4, {"timeouts": 0, "crashes": 1, "changes": 1, "instant_disks": True}, 8),
        (3, {"timeouts": 0, "crashes": 1, "changes": 1, "instant_disks": True}, 9),
    ],
    ids=["crash", "election", "change of three voters", "change of two voters"],
)
def test_commit_offers_keep_all_invariants(nodes, budget, depth):
    """An established leader gets a write, and any server gets a read."""
    calls = {"requests": 1, "reads": 1, "follower_reads": True}
    search = searched(nodes, depth, established=True, **calls, **budget)

    assert (None, depth) == (search.violation, search.depth)
    assert search.accepted_offers


def test_a_replaced_server_that_still_runs_breaks_no_invariant_up_to_depth_7():
    """Each message for its name reaches it, its replacement, both or neither."""
    search = searched(3, 7, replaced=True, instant_disks=True)

    assert (None, 7) == (search.violation, search.depth)


@pytest.mark.long
@pytest.mark.parametrize(
    ("budget", "depth"),
    [
        ({"twin": True, "requests": 1, "heartbeats": 1}, 8),
        ({"twin": True, "timeouts": 0, "requests": 1, "heartbeats": 1}, 14),
        ({"replaced": True, "reads": 1, "crashes": 1}, 7),
        ({"replaced": True, "protected": True}, 10),
    ],
    ids=["election", "replacement", "read", "protected"],
)
def test_two_processes_with_one_name_keep_all_invariants(budget, depth):
    """The histories begin before the replacement, or after it."""
    search = searched(3, depth, instant_disks=True, **budget)

    assert (None, depth) == (search.violation, search.depth)


def test_equal_searches_visit_equal_states():
    """Nothing depends on chance, or on the order in which sets are kept."""
    first, second = (searched(2, 12, requests=1, crashes=1) for _ in range(2))

    assert (first.states, first.transitions) == (second.states, second.transitions)


def test_a_forked_state_shares_nothing_mutable():
    """Stepping the copy leaves the original as it was."""
    servers = Servers(("a", "b"))
    before = servers.boot("a")
    contents = digest(before.state)

    after = servers.timeout(before).after

    assert contents == digest(before.state) != digest(after.state)
    assert contents == digest(fork(before.state))


def test_the_command_reports_a_search(capsys):
    """It prints states, transitions, depth and violations as one JSON object."""
    status = main(["--exhaustive", "--nodes", "2", "--depth", "8", "--json"])

    report = json.loads(capsys.readouterr().out)
    assert (0, 8, []) == (status, report["depth"], report["violations"])
    assert 0 < report["states"] < report["transitions"]


def test_the_cli_fails_and_prints_the_counterexample(capsys, monkeypatch):
    """The exit status fails CI, and the output shows the history of the violation."""
    monkeypatch.setattr(election, "won", lambda members, votes: sum(votes.values()) >= 1)

    status = main(["--exhaustive", "--nodes", "2"])

    told = capsys.readouterr().out
    assert 1 == status
    assert "Election Safety: a and b lead term 1" in told
    assert "b times out" in told
