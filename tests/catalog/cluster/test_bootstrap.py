"""Tests of the bootstrap, in which servers agree on one set of initial voters."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import event, given
from hypothesis import strategies as st

from catalog.cluster.bootstrap import BootstrapState, InitialVoter, advance
from catalog.cluster.metadata import AgentMetadata, KnownAgent
from catalog.cluster.operator import Admission
from catalog.cluster.requests import MemberHealth, Role


def known(state: BootstrapState, expect: int = 3, **features: int) -> KnownAgent:
    """Return the gossip view of a server with this bootstrap state."""
    metadata = AgentMetadata(
        Role.SERVER,
        "dc1",
        expect=expect,
        nonce=state.me.nonce,
        digest=state.digest,
        agreed=state.agreed,
        features=features,
    )
    return KnownAgent(state.me.name, ("127.0.0.1", 1), MemberHealth.ALIVE, metadata)


def fresh(*names: str) -> list[BootstrapState]:
    """Servers with empty directories."""
    return [BootstrapState(InitialVoter(name, f"nonce-{name}"), "c") for name in names]


def test_three_servers_bootstrap_in_two_rounds():
    """First each locks on the set, then each sees that all have; the marks are equal."""
    servers = fresh("a", "b", "c")
    seen = [known(one) for one in servers]
    locked = [advance(one, 3, seen)[0] for one in servers]
    assert [False] * 3 == [one.agreed for one in locked]

    seen = [known(one) for one in locked]
    agreed = [advance(one, 3, seen) for one in locked]

    assert [(True, None)] * 3 == [(one.agreed, waits) for one, waits in agreed]
    assert 1 == len({one.cluster_id for one, _ in agreed})


def test_a_single_server_bootstraps_at_once():
    """With `bootstrap_expect=1` it waits for no other server."""
    (alone,) = fresh("a")

    state, waits = advance(alone, 1, [known(alone, 1)])

    assert state.agreed
    assert waits is None


def test_a_sole_founder_that_expects_a_call_joins_the_cluster_that_it_finds():
    """Another empty server that appears meanwhile does not keep it from starting."""
    alone, other = fresh("a", "b")
    state, waits = advance(alone, 1, [known(alone, 1)], expects_call=True)
    assert waits is not None
    assert not state.agreed
    assert advance(state, 1, [known(state, 1), known(other, 1)])[0].agreed

    living, _ = advance(other, 1, [known(other, 1)])
    state, waits = advance(state, 1, [known(state, 1), known(living, 1)])
    assert waits is not None
    assert (alone, ("b",)) == (state, waits.servers)


def test_the_bootstrap_waits_for_missing_servers():
    """It says how many are missing, and that is no problem yet."""
    a, b, _ = fresh("a", "b", "c")

    state, waits = advance(a, 3, [known(a), known(b)])

    assert a == state
    assert waits is not None
    assert (False, "a waits for 1 more servers; here are: a, b") == (waits.problem, waits.text)


@pytest.mark.parametrize(
    ("others", "says"),
    [
        ([known(one) for one in fresh("b", "c", "d")], "stop 1 of them, or expect 4 on all"),
        ([known(one, 5) for one in fresh("b", "c")], "b expects 5"),
        (
            [known(evolve(one, voters=[one.me], agreed=True)) for one in fresh("b", "c")],
            "sees servers of two clusters (b, c)",
        ),
    ],
)
def test_a_misconfiguration_is_reported_as_a_problem(others, says):
    """No set is locked then."""
    (a,) = fresh("a")

    state, waits = advance(a, 3, [known(a), *others])

    assert a == state
    assert waits is not None
    assert waits.problem
    assert says in waits.text


def test_an_existing_cluster_is_joined():
    """This holds for any `bootstrap_expect`, and even if that cluster is down."""
    a, b, c, d = fresh("a", "b", "c", "d")
    voters = [a.me, b.me, c.me]
    one = known(evolve(a, voters=voters, agreed=True))
    down = evolve(known(evolve(b, voters=voters, agreed=True)), health=MemberHealth.FAILED)

    for expect in (0, 1, 3):
        state, waits = advance(d, expect, [known(d, expect), one, down])
        assert d == state
        assert waits is not None
        assert (False, ("a",)) == (waits.problem, waits.servers)
        state, waits = advance(d, expect, [known(d, expect), down])
        assert d == state
        assert waits is not None
        assert (True, ()) == (waits.problem, waits.servers)


def test_an_admitted_server_takes_part():
    """It keeps the cluster's digest permanently."""
    (d,) = fresh("d")
    member = evolve(d, admission=Admission("d1ge57", 3), agreed=True)

    assert (member, None) == advance(member, 0, [])
    assert ("c/d1ge57", 3) == (member.cluster_id, member.size)


def test_a_server_that_only_joins_is_not_counted():
    """A server that only wants to join waits, and the voters do without it."""
    a, b = fresh("a", "b")

    waiting, waits = advance(a, 0, [known(a, 0), known(b, 0)])
    assert a == waiting
    assert waits is not None
    assert "waits for a cluster to join" in waits.text
    locked, _ = advance(b, 1, [known(a, 0), known(b, 1)])
    assert (b.me,) == locked.voters


def test_a_lock_is_for_ever():
    """Later servers neither change the locked set nor confirm it."""
    a, b, c, d = fresh("a", "b", "c", "d")
    locked, _ = advance(a, 3, [known(a), known(b), known(c)])
    other, _ = advance(d, 3, [known(b), known(c), known(d)])

    again, waits = advance(locked, 3, [known(locked), known(b), known(evolve(other, agreed=True))])

    assert locked == again
    assert waits is not None
    assert "b, c confirm" in waits.text


def test_one_witness_is_enough():
    """A voter that missed the agreement learns of it from any other voter."""
    servers = fresh("a", "b", "c")
    seen = [known(one) for one in servers]
    a, b, _ = (advance(one, 3, seen)[0] for one in servers)

    state, waits = advance(a, 3, [known(a), known(evolve(b, agreed=True))])

    assert state.agreed
    assert waits is None


def test_a_new_disk_is_another_server():
    """The same name with another nonce gives another digest, which confirms nothing."""
    servers = fresh("a", "b", "c")
    seen = [known(one) for one in servers]
    a, b, c = (advance(one, 3, seen)[0] for one in servers)
    reborn = evolve(
        c, me=InitialVoter("c", "another"), voters=[a.me, b.me, InitialVoter("c", "another")]
    )

    state, waits = advance(a, 3, [known(a), known(b), known(reborn)])

    assert reborn.cluster_id != a.cluster_id
    assert not state.agreed
    assert waits is not None


@pytest.mark.long
@given(st.data())
def test_no_two_agreed_sets_share_a_server(data):
    """No order of gossip and restarts puts a server into two clusters."""
    names = "abcd"
    servers = {one.me.name: one for one in fresh(*names)}
    told = {name: known(one) for name, one in servers.items()}
    for _ in range(data.draw(st.integers(0, 60))):
        # The first set is the likeliest, so that something is bootstrapped now and then.
        visible = data.draw(st.sampled_from(["abc", "abc", "abc", "bcd", "abcd", "ab"]))
        name = data.draw(st.sampled_from(visible))
        seen = [known(servers[one]) if one == name else told[one] for one in visible]
        state, _ = advance(servers[name], 3, seen)
        servers[name] = state
        if data.draw(st.booleans()):  # otherwise what others see of it stays old
            told[name] = known(servers[name])

    agreed = {one.voters for one in servers.values() if one.agreed}
    event(f"{len(agreed)} agreed sets")
    for voters in agreed:
        assert 3 == len(voters)
        for other in agreed - {voters}:
            assert not set(voters) & set(other)
        for voter in voters:
            assert voters == servers[voter.name].voters


def test_a_server_that_lacks_a_feature_is_not_counted():
    """It says what it lacks, and so do the others until they are enough without it."""
    a, b, c, d = fresh("a", "b", "c", "d")
    seen = [known(a, kv=1, gpus=2), known(b, kv=1, gpus=1), known(c, kv=1)]

    for one in (a, c):
        state, waits = advance(one, 3, seen)
        assert (one, True) == (state, waits.problem)
        assert "c lacks the feature 'gpus'" in waits.text

    seen.append(known(d, kv=1, gpus=1))
    assert (a.me, b.me, d.me) == advance(a, 3, seen)[0].voters
    assert c == advance(c, 3, seen)[0]
