"""Partial partitions: the cluster is safe, stable, and live wherever Raft can be."""

from __future__ import annotations

import json
from itertools import combinations
from pathlib import Path

import pytest

from quorum._config import tuned
from tests.simulation.raft.__main__ import main
from tests.simulation.raft.links import CONFIG, HEAL, HOLD_MIN, PLAIN, play
from tests.simulation.raft.topologies import (
    Situation,
    any_way,
    links,
    named,
    one_way_family,
    situations,
    two_way,
)

ALL_SERVERS = frozenset(range(5))

BARRED = {
    "star of four": ["e led, ad behind"],
    "chain of four": ["e led, ab behind"],
    "chain of three, a pair": ["d led, ae behind", "d led, ac behind"],
    "chain of three": ["d led, ae behind", "d led, ac behind"],
}
"""The documents have this list: connected servers exist, and none of them is electable."""


def barred(topologies):
    """Return the situations in which a server reaches a majority but none is electable."""
    found = {}
    for topology in topologies:
        stuck = [str(situation) for situation in situations(topology) if not situation.electable]
        if stuck and topology.connected:
            found[topology.name] = stuck
    return found


def judge(every, seed=1):
    """Play situations with different timeouts; return what was not as it must be."""
    outcomes = [play(situation, hold=HOLD_MIN, seed=seed + k) for k, situation in enumerate(every)]

    assert outcomes
    return [
        f"{outcome.situation.topology}, {outcome.situation}"
        for outcome in outcomes
        if outcome.broken
    ]


@pytest.mark.parametrize(("size", "count"), [(2, 2), (3, 4), (4, 11), (5, 34)])
def test_each_undirected_topology_is_enumerated_once(size, count):
    """The count equals the number of graphs on that many unlabelled vertices."""
    assert count == len(two_way(size)) == len(set(two_way(size)))


def test_each_directed_topology_of_three_is_enumerated_once():
    """There are sixteen, including the symmetric ones."""
    assert 16 == len(any_way(3))
    assert {topology.arcs for topology in two_way(3)} <= {t.arcs for t in any_way(3)} | {
        frozenset({(0, 1), (1, 0)})
    }


def test_situations_are_distinguished_up_to_symmetry():
    """In a whole cluster all leaders are alike; in a chain its middle differs from its ends."""
    whole, chain = links(3, "ab ac bc"), links(3, "ab ac")

    assert ["a led", "a led, c behind"] == [str(situation) for situation in situations(whole)]
    assert ["a led", "a led, c behind", "b led", "b led, c behind", "b led, a behind"] == [
        str(situation) for situation in situations(chain)
    ]


def test_electability_depends_on_links_and_logs():
    """A candidate must reach a majority whose logs are not newer than its own."""
    star = links(5, "ab ac ad")

    assert (0,) == Situation(star, 4, ALL_SERVERS).electable
    assert () == Situation(star, 4, frozenset({1, 2, 4})).electable
    assert (0,) == Situation(star, 1, frozenset({1, 2, 4})).electable  # its last act: to tell a
    assert () == Situation(links(5, "ab cd"), 0, ALL_SERVERS).electable


def test_topologies_without_progress_are_as_documented():
    """There are four with five servers, and none with three, even with one-way links."""
    assert BARRED == barred(two_way(5))
    assert {} == barred([*two_way(3), *any_way(3)])
    assert {"star with a deaf point", "leader speaks to one voter"} == set(
        barred(one_way_family(5))
    )


def test_the_docs_list_every_topology_without_progress():
    """The page lists the links of each, up to the order of the letters."""
    text = (Path(__file__).parents[2] / "docs" / "contributing" / "verification.md").read_text()

    for name in BARRED:
        (row,) = (line for line in text.splitlines() if line.startswith(f"| {name} |"))
        (topology,) = (known for known in named(5) if known.name == name)
        assert topology == links(5, row.split("|")[2].replace(",", ""))


@pytest.mark.long
def test_three_servers_make_progress_wherever_the_topology_allows():
    """Progress is as predicted, the leader is stable, and the cluster recovers in time."""
    assert [] == judge(situation for topology in two_way(3) for situation in situations(topology))
    assert [] == judge(situation for topology in any_way(3) for situation in situations(topology))


@pytest.mark.long
def test_five_servers_make_progress_wherever_the_topology_allows():
    """With equal logs, one server with links to a majority is enough."""
    every = [
        Situation(topology, situation.leader, ALL_SERVERS)
        for topology in two_way(5)
        for situation in situations(topology)
        if situation.fresh == ALL_SERVERS
    ]

    assert 90 == len(every)
    assert all(
        bool(situation.topology.connected) == bool(situation.electable) for situation in every
    )
    assert [] == judge(every)


@pytest.mark.long
def test_five_servers_wait_where_none_is_electable():
    """No term is started meanwhile, and the cluster recovers when the links heal."""
    every = [
        situation
        for topology in (*two_way(5), *one_way_family(5))
        for situation in situations(topology)
        if topology.connected and not situation.electable
    ]
    outcomes = [play(situation, hold=HOLD_MIN, seed=k) for k, situation in enumerate(every)]

    assert len(outcomes) >= sum(map(len, BARRED.values()))
    assert not any(outcome.live or outcome.terms for outcome in outcomes)
    assert all(0 < outcome.recovery <= HEAL for outcome in outcomes)


@pytest.mark.long
def test_five_servers_tolerate_one_way_links():
    """Known one-way topologies are played with equal logs."""
    assert [] == judge(
        situation
        for topology in one_way_family(5)
        for situation in situations(topology)
        if situation.fresh == ALL_SERVERS
    )


@pytest.mark.long
def test_plain_raft_flaps_where_ours_does_not():
    """The chain: its end hears no leader, and deposes it again and again."""
    (chain,) = (topology for topology in named(5) if topology.name == "chain")
    every = [Situation(chain, leader, ALL_SERVERS) for leader in range(5)]

    assert sum(play(situation, hold=30, config=PLAIN).elections for situation in every) > 5
    assert sum(play(situation, hold=30).elections for situation in every) == 0


@pytest.mark.long
def test_an_idle_cluster_starts_no_elections_either(monkeypatch):
    """No election or new term occurs, although the candidates' logs stay up to date."""
    monkeypatch.setattr("tests.simulation.raft.links.WRITES", 0.001)
    every = [situation for topology in any_way(3) for situation in situations(topology)]
    equal = [situation for situation in every if len(situation.fresh) == 3]
    outcomes = [play(situation, hold=HOLD_MIN, seed=k) for k, situation in enumerate(equal)]

    assert 0 == sum(outcome.elections + outcome.terms for outcome in outcomes)


def test_without_check_quorum_a_leader_that_cannot_receive_blocks_progress(monkeypatch):
    """Its heartbeats prevent elections, but it receives no replies and commits nothing."""
    situation = Situation(links(3, "a>b a>c bc"), 0, frozenset(range(3)))
    config = tuned(CONFIG, check_quorum=False)

    assert situation.electable
    assert not play(situation, hold=HOLD_MIN, config=config).live
    assert play(situation, hold=HOLD_MIN).live
    monkeypatch.setattr("quorum._core.raft.check_quorum", lambda _: None)
    assert ["a>b a>c bc, a led"] == judge([situation])


def test_a_violation_is_found(monkeypatch, capsys):
    """It counts as an outcome, with what was broken, and as exit status 1."""
    monkeypatch.setattr("quorum._core.election.won", lambda *_: True)

    assert main(["--links", "2", "--hold", "13"]) == 1
    assert "Vote durability" in capsys.readouterr().out


def test_equal_arguments_give_equal_outcomes():
    """Another seed gives other timeouts."""
    situation = Situation(links(3, "ab"), 2, frozenset(range(3)))

    assert play(situation, hold=HOLD_MIN, seed=4) == play(situation, hold=HOLD_MIN, seed=4)
    assert play(situation, hold=HOLD_MIN, seed=4) != play(situation, hold=HOLD_MIN, seed=5)


@pytest.mark.long
def test_the_command_prints_the_table(capsys):
    """Each topology has a row, which compares plain Raft with ours for equal logs."""
    assert main(["--links", "3", "--hold", "15", "--json"]) == 0

    report = json.loads(capsys.readouterr().out)
    assert ["ab ac bc", "ab ac", "ab", "none"] == [row["links"] for row in report["topologies"]]
    assert [2, 5, 5, 0] == [row["live"] for row in report["topologies"]]
    assert [] == report["violations"]

    assert main(["--links", "3", "--hold", "15"]) == 0
    assert "4 topologies, 14 situations, violations none" in capsys.readouterr().out


def test_too_short_a_fault_duration_is_rejected(capsys):
    """The run would have nothing to measure."""
    with pytest.raises(SystemExit):
        main(["--links", "3", "--hold", "2"])
    assert "must be at least 13" in capsys.readouterr().err
    with pytest.raises(ValueError, match="13 timeouts at least"):
        play(Situation(links(2, "ab"), 0, frozenset((0, 1))), hold=2)


def test_topology_names_are_unique_and_simulated():
    """Two names for one topology, or one that is not in the table, would mislead."""
    topologies = list(named(5))

    assert not any(
        left.renamed(order) == right
        for left, right in combinations(topologies, 2)
        for order in [tuple(range(5))]
    )
    assert {topology.name for topology in topologies} == {
        topology.name for topology in two_way(5)
    } - {""}
