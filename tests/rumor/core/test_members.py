"""The list of members, and the table of precedence."""

from __future__ import annotations

from random import Random

import pytest

from rumor._core.members import Members, record_hash, supersedes, update_of
from rumor._core.messages import Alive, Dead, Health, Leave, Peer, Suspect, Update

A, S, D, L = Health.ALIVE, Health.SUSPECT, Health.DEAD, Health.LEFT

# The arriving and the current health, and whether the update wins with a smaller, equal or larger
# incarnation.
MATRIX = [
    (A, A, (False, False, True)),
    (A, S, (False, False, True)),
    (A, D, (False, False, True)),
    (A, L, (False, False, True)),
    (S, A, (False, True, True)),
    (S, S, (False, False, True)),
    (S, D, (False, False, True)),
    (S, L, (False, False, True)),
    (D, A, (False, True, True)),
    (D, S, (False, True, True)),
    (D, D, (False, False, True)),
    (D, L, (False, False, True)),
    (L, A, (False, True, True)),
    (L, S, (False, True, True)),
    (L, D, (False, True, True)),
    (L, L, (False, False, True)),
]


@pytest.mark.parametrize(("arrives", "current", "wins"), MATRIX)
def test_update_precedence_matches_the_swim_paper(
    arrives: Health, current: Health, wins: tuple[bool, bool, bool]
) -> None:
    """The test covers all sixteen pairs, with a lower, equal and higher incarnation."""
    peer = Peer("x", ("10.0.0.1", 1), 5, current, accuser="y")

    assert wins == tuple(supersedes(i, arrives, current=peer) for i in (4, 5, 6))


@pytest.mark.parametrize(
    ("health", "update"),
    [
        (A, Alive("x", ("10.0.0.1", 1), 5, b"m")),
        (S, Suspect("x", 5, "y")),
        (D, Dead("x", 5, "y")),
        (L, Leave("x", 5, ("10.0.0.1", 1))),
    ],
)
def test_a_record_can_be_sent_as_an_update(health: Health, update: Update) -> None:
    """The update has the same content as the record."""
    assert update == update_of(Peer("x", ("10.0.0.1", 1), 5, health, b"m", "y"))


def peer(name: str, health: Health = A) -> Peer:
    """Make a record."""
    return Peer(name, ("10.0.0.1", 1), 0, health)


def members_of(*names: str) -> Members:
    """Make a list with these others."""
    members = Members(peer("me"))
    for name in names:
        members.put(peer(name), 0.0)
    return members


def test_dead_members_do_not_count_towards_the_cluster_size() -> None:
    """The formulas count only live members, so 900 dead ones do not slow down 100."""
    members = members_of(*map(str, range(999)))
    for name in map(str, range(900)):
        members.put(peer(name, D), 1.0)

    assert (members.size, members.others, len(members)) == (100, 99, 1000)


@pytest.mark.parametrize("size", [3, 6, 13, 200])
def test_a_sample_has_no_repeats_and_none_of_the_excluded(size: int) -> None:
    """The sample excludes ourselves, dead members and the given names."""
    members = members_of(*map(str, range(size)))
    members.put(peer("0", D), 1.0)
    random = Random(1)
    for _ in range(100):
        names = [p.name for p in members.sample(3, random, without={"1"})]

        assert len(set(names)) == len(names) <= 3
        assert not {"me", "0", "1"} & set(names)


def test_a_small_cluster_uses_every_eligible_helper() -> None:
    """Four members, one of them probed: the two others are always both found."""
    members = members_of("a", "b", "target")
    random = Random(1)

    assert all(
        {"a", "b"} == {p.name for p in members.sample(3, random, without={"target"})}
        for _ in range(50)
    )


def test_a_sample_is_fair() -> None:
    """Each of ten members is chosen about as often as any other."""
    members = members_of(*map(str, range(10)))
    random = Random(1)
    counts = dict.fromkeys(map(str, range(10)), 0)
    for _ in range(1000):
        for chosen in members.sample(2, random):
            counts[chosen.name] += 1

    assert all(150 < count < 250 for count in counts.values())


def successor_of(members: Members) -> str | None:
    """Return this member's successor in the ring."""
    return None if members.successor is None else members.successor.name


def test_each_member_follows_one_other_in_the_ring_of_names() -> None:
    """Following successors visits all live members; a single member has none."""
    names = ["b", "d", "a", "e", "c"]
    following = {}
    for me in names:
        members = Members(peer(me))
        assert members.successor is None
        for name in names:
            if name != me:
                members.put(peer(name), 0.0)
        members.put(peer("bb"), 0.0)
        members.put(peer("bb", D), 0.0)
        following[me] = successor_of(members)

    assert following == {"a": "b", "b": "c", "c": "d", "d": "e", "e": "a"}


def test_recent_deaths_are_remembered_in_order() -> None:
    """They are listed newest first since the given time, without members that left."""
    members = members_of("a", "b", "c", "d")
    members.put(peer("a", D), 1.0)
    members.put(peer("b", D), 2.0)
    members.put(peer("c", D), 3.0)
    members.put(peer("d", L), 3.0)

    assert members.died_since(2.0) == ["c", "b"]
    assert members.dead_names() == ["a", "b", "c"]


def test_a_member_that_returns_from_the_dead_is_no_longer_dead() -> None:
    """Its death is forgotten, and it can be chosen again."""
    members = members_of("a")
    members.put(peer("a", D), 1.0)
    members.put(peer("a"), 2.0)

    assert (members.dead_names(), members.live_names()) == ([], ["a"])


def test_the_hash_sum_of_a_list_follows_its_changes() -> None:
    """It always equals the sum over all records."""
    members, random = members_of(*map(str, range(9))), Random(1)
    for incarnation in range(200):
        name = str(random.randrange(9))
        if name in members and random.random() < 0.2:
            members.remove(name)
        else:
            members.put(Peer(name, ("10.0.0.1", 1), incarnation, random.choice((A, S, D, L))), 0.0)
        if random.random() < 0.3:
            assert members.hash_sum == sum(map(record_hash, members))


def test_reaped_members_leave_no_trace() -> None:
    """No record, death or slot of a reaped member remains."""
    members = members_of("a", "b")
    members.put(peer("a", D), 1.0)
    members.remove("a")
    members.remove("b")

    assert (len(members), members.size, members.dead_names()) == (1, 1, [])
    assert "a" not in members
    assert [p.name for p in members] == ["me"]


@pytest.mark.parametrize("size", [5, 20])
def test_a_sample_can_have_each_member(size: int) -> None:
    """Otherwise the same few members would get all gossip and all indirect probes."""
    members, random = Members(Peer("me", ("10.0.0.1", 1))), Random(1)
    for number in range(size):
        members.put(Peer(f"m{number}", ("10.0.0.2", 1 + number)), 0.0)

    chosen = {peer.name for _ in range(200) for peer in members.sample(2, random)}

    assert set(members.live_names()) == chosen
