"""Tests of the bootstrap, in which servers agree on one set of initial voters."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import event, given
from hypothesis import strategies as st

from catalog._cluster.agent_info import MemberHealth, Role
from catalog._cluster.bootstrap import BootstrapState, advance
from catalog._cluster.metadata import AgentMetadata, KnownAgent


def known(state: BootstrapState, expect: int = 3, kind: str = "registry") -> KnownAgent:
    """Return the gossip view of a server with this bootstrap state."""
    metadata = AgentMetadata(
        Role.SERVER,
        "dc1",
        bootstrap_expect=expect,
        cluster_id=state.cluster_id,
        voters_digest=state.digest,
        in_raft=state.agreed,
        kind=kind,
    )
    return KnownAgent(state.name, ("127.0.0.1", 1), MemberHealth.ALIVE, metadata)


def fresh(*names: str) -> list[BootstrapState]:
    """Servers with empty directories."""
    return [BootstrapState(name, "c") for name in names]


def proposing(*names: str) -> list[BootstrapState]:
    """Servers that have seen each other, and propose this set."""
    servers = fresh(*names)
    return [advance(server, len(names), map(known, servers))[0] for server in servers]


def test_three_servers_bootstrap_in_three_rounds():
    """Each proposes the set, then locks it, then sees that all have; the marks are equal."""
    servers = proposing("a", "b", "c")
    assert [()] * 3 == [server.voters for server in servers]
    seen = [known(server) for server in servers]
    locked = [advance(server, 3, seen)[0] for server in servers]
    assert [False] * 3 == [state.agreed for state in locked]

    seen = [known(state) for state in locked]
    agreed = [advance(state, 3, seen) for state in locked]

    assert [(True, None)] * 3 == [(state.agreed, waits) for state, waits in agreed]
    assert 1 == len({state.digest for state, _ in agreed})


def test_a_single_server_bootstraps_at_once():
    """With `bootstrap_expect=1` it waits for no other server."""
    (alone,) = fresh("a")

    state, waits = advance(alone, 1, [known(alone, 1)])

    assert state.agreed
    assert waits is None


def test_a_server_in_bootstrap_mode_joins_an_existing_cluster_that_it_finds():
    """Another empty server that appears meanwhile does not keep it from starting."""
    alone, other = fresh("a", "b")
    state, waits = advance(alone, 1, [known(alone, 1)], awaits_former_cluster=True)
    assert waits is not None
    assert not state.agreed
    assert advance(state, 1, [known(state, 1), known(other, 1)])[0].agreed

    living = evolve(other, agreed=True, cluster_id="1d")
    state, waits = advance(state, 1, [known(state, 1), known(living, 1)], cluster_id="1d")
    assert waits is not None
    assert (alone, ("b",)) == (state, waits.servers)


def test_the_bootstrap_waits_for_missing_servers():
    """It says how many are missing, and that is no problem yet."""
    a, b, _ = fresh("a", "b", "c")

    state, waits = advance(a, 3, [known(a), known(b)])

    assert a == state
    assert waits is not None
    assert (False, "a waits for 1 more servers; found so far: a, b") == (
        waits.needs_operator,
        waits.text,
    )


@pytest.mark.parametrize(
    ("others", "says"),
    [
        (
            [known(server) for server in fresh("b", "c", "d")],
            "stop 1 of them, or set bootstrap_expect to 4",
        ),
        ([known(server, 5) for server in fresh("b", "c")], "b expects 5"),
    ],
)
def test_a_misconfiguration_is_reported_as_a_problem(others, says):
    """No set is locked then."""
    (a,) = fresh("a")

    state, waits = advance(a, 3, [known(a), *others])

    assert a == state
    assert waits is not None
    assert waits.needs_operator
    assert says in waits.text


def test_an_existing_cluster_is_joined():
    """This holds for any `bootstrap_expect`, and even if that cluster is down."""
    a, b, d = fresh("a", "b", "d")
    agreed = known(evolve(a, agreed=True, cluster_id="1d-5"))
    down = evolve(known(evolve(b, agreed=True, cluster_id="1d-5")), health=MemberHealth.FAILED)
    old = known(evolve(b, name="old", agreed=True, cluster_id="1d"))

    for expect in (0, 1, 3):
        state, waits = advance(d, expect, [known(d, expect), agreed, down, old], cluster_id="1d-5")
        assert d == state
        assert waits is not None
        assert (False, ("a",)) == (waits.needs_operator, waits.servers)
        state, waits = advance(d, expect, [known(d, expect), down, old], cluster_id="1d-5")
        assert d == state
        assert waits is not None
        assert (True, ()) == (waits.needs_operator, waits.servers)


def test_no_voter_set_is_locked_while_another_set_is_bootstrapping():
    """The bootstrapping cluster has no ID yet."""
    a, b, c = fresh("a", "b", "c")
    starting = evolve(c, voters=("c", "d", "e"), agreed=True)

    assert a == advance(a, 3, [known(a), known(b), known(starting)])[0]


def test_a_server_that_only_joins_is_not_counted():
    """A server that only wants to join waits, and the voters do without it."""
    a, b = fresh("a", "b")

    waiting, waits = advance(a, 0, [known(a, 0), known(b, 0)])
    assert a == waiting
    assert waits is not None
    assert "waits for a cluster to join" in waits.text
    locked, _ = advance(b, 1, [known(a, 0), known(b, 1)])
    assert ("b",) == locked.voters


def test_a_locked_voter_set_never_changes():
    """Later servers neither change the locked set nor confirm it."""
    a, b, c = proposing("a", "b", "c")
    locked, _ = advance(a, 3, [known(a), known(b), known(c)])
    other = BootstrapState("d", "c", voters=("b", "c", "d"))

    again, waits = advance(locked, 3, [known(locked), known(b), known(evolve(other, agreed=True))])

    assert locked == again
    assert waits is not None
    assert "b, c confirm" in waits.text


def test_one_server_that_has_agreed_confirms_the_voter_set():
    """A voter that missed the agreement learns of it from any other voter."""
    servers = proposing("a", "b", "c")
    seen = [known(server) for server in servers]
    a, b, _ = (advance(server, 3, seen)[0] for server in servers)

    state, waits = advance(a, 3, [known(a), known(evolve(b, agreed=True))])

    assert state.agreed
    assert waits is None


def test_a_wiped_initial_voter_confirms_the_same_voter_set():
    """Raft tells its disks apart."""
    servers = proposing("a", "b", "c")
    a, b, _ = (advance(server, 3, map(known, servers))[0] for server in servers)
    (empty,) = fresh("c")

    assert advance(empty, 3, [known(a), known(b), known(empty)])[0].agreed


def test_a_proposal_with_a_dead_server_is_given_up():
    """`b` was replaced by `d`, which `a` met before it met `c`, or knew that `b` had failed."""
    a, b, _ = proposing("a", "b", "d")
    _, c, d = proposing("a", "c", "d")
    a, _ = advance(a, 3, map(known, (a, b, d)))
    assert not a.voters

    failed = evolve(known(b), health=MemberHealth.FAILED)
    a, _ = advance(a, 3, [known(a), failed, known(c), known(d)])
    assert ("a", "c", "d") == a.voters


def test_a_proposal_that_another_server_has_locked_is_kept():
    """A server that has locked a set cannot switch to another."""
    a, b, c = proposing("a", "b", "c")
    a, _ = advance(a, 3, map(known, (a, b, c)))
    failed = evolve(known(b), health=MemberHealth.FAILED)

    c, _ = advance(c, 3, [known(a), failed, known(c), *map(known, fresh("d"))])
    assert (a.voters, True) == (c.voters, c.agreed)


@pytest.mark.parametrize(("failed", "agreed"), [("", False), ("c", True), ("bc", False)])
def test_bootstrap_without_a_failed_initial_voter_needs_a_majority(failed, agreed):
    """An initial voter that is alive is awaited: it may have locked another set."""
    servers = proposing("a", "b", "c")
    a, b, _ = (advance(server, 3, map(known, servers))[0] for server in servers)
    seen = [
        evolve(server, health=MemberHealth.FAILED) if server.name in failed else server
        for server in map(known, (a, b, servers[2]))
    ]

    assert agreed == advance(a, 3, seen)[0].agreed


@pytest.mark.long
@given(st.data())
def test_no_two_agreed_sets_share_a_server(data):
    """No order of gossip and restarts puts a server into two clusters."""
    names = "abcd"
    servers = {server.name: server for server in fresh(*names)}
    told = {name: known(server) for name, server in servers.items()}
    for _ in range(data.draw(st.integers(0, 60))):
        # The first set is the likeliest, so that something is bootstrapped now and then.
        visible = data.draw(st.sampled_from(["abc", "abc", "abc", "bcd", "abcd", "ab"]))
        name = data.draw(st.sampled_from(visible))
        seen = [known(servers[other]) if other == name else told[other] for other in visible]
        state, _ = advance(servers[name], 3, seen)
        servers[name] = state
        if data.draw(st.booleans()):  # otherwise what others see of it stays old
            told[name] = known(servers[name])

    agreed = {server.voters for server in servers.values() if server.agreed}
    event(f"{len(agreed)} agreed sets")
    for voters in agreed:
        assert 3 == len(voters)
        for other in agreed - {voters}:
            assert not set(voters) & set(other)
        for voter in voters:
            assert voters == servers[voter].voters


def test_a_server_that_lacks_a_feature_is_not_counted():
    """It replicates something else. It says so, and so do the others until they are enough."""
    a, b, c, d = fresh("a", "b", "c", "d")
    seen = [known(a), known(b), known(c, kind="object")]

    for server in (a, c):
        state, waits = advance(server, 3, seen)
        assert (server, True) == (state, waits.needs_operator)
        assert "start all servers with the same class" in waits.text

    seen.append(known(d))
    assert ("a", "b", "d") == advance(a, 3, seen)[0].proposal
    assert c == advance(c, 3, seen)[0]
