"""Versions of the state machine (quorum._core.extensions.versions): one entry, the same for all."""

from __future__ import annotations

import random

import pytest

from quorum._config import Config, Tuning, tuned
from quorum._core.effects import Admit, Apply, Refusal, Refuse, SendSnapshot
from quorum._core.events import NO_DRY_RUN, MembersProposed, Proposed, Recovered, UpgradeProposed
from quorum._core.extensions.versions import PAUSE_TIMEOUTS
from quorum._core.messages import (
    VERSION_MAX,
    AppendEntries,
    AppendReply,
    Entries,
    Kind,
    Members,
    SnapshotMark,
    read_version,
)
from quorum._core.raft import Raft
from quorum.errors import ProtocolError
from quorum.net.wire import decode, encode


@pytest.fixture
def make_versioned(make_group):
    """A group whose machines understand these versions, with a leader."""

    def make(**versions):
        group = make_group("abc", Config(tuning=Tuning(snapshot_entries=1000)))
        members = Members(voters=tuple("abc"))
        for name, version in versions.items():
            restart(group, name, version, Recovered(mark=SnapshotMark(members=members)))
        group.elect("a")
        group.advance_time(0.2)
        return group

    return make


def restart(group, name, version, recovered):
    """Start a server anew, with a machine of this version."""
    rng = random.Random(name)
    group.nodes[name] = Raft(
        name, recovered, group.config, now=group.now, random=rng, machine_version=version
    )


def upgrade(group, name, version, dry_run_index=None):
    """Return the server's answer to the proposal."""
    group.tag += 1
    effects = group.step(name, UpgradeProposed(group.tag, version, dry_run_index))
    return [effect for effect in effects if isinstance(effect, Admit | Refuse)]


def switches(group, name):
    """Return the version entries that this server has applied."""
    return [
        (entry.index, read_version(entry.payload))
        for effect in group.effects(name, Apply)
        for entry in effect.entries
        if entry.kind is Kind.VERSION
    ]


def test_all_servers_switch_version_at_the_same_entry(make_versioned):
    """A server that receives the entry late switches at the same index."""
    group = make_versioned(a=2, b=2, c=3)
    (admitted,) = upgrade(group, "a", 2)
    group.settle(lambda sender, to, _: "c" not in (sender, to))
    assert (1, 2) == tuple(group.nodes[n].statistics().version for n in "ca")
    group.propose("a", b"x")
    group.advance_time(0.2)
    assert [[(admitted.first, 2)]] * 3 == [switches(group, name) for name in "abc"]
    assert [2, 2, 2] == [group.nodes[name].statistics().version for name in "abc"]


@pytest.mark.parametrize("versions", [{"a": 1, "b": 2, "c": 2}, {"a": 2, "b": 2, "c": 1}])
def test_a_version_that_one_server_does_not_understand_is_refused(make_versioned, versions):
    """This includes the leader itself. The refusal and the statistics show the outdated server."""
    group = make_versioned(**versions)
    detail = f"{min(versions, key=versions.get)} has version 1"
    assert [Refuse(group.tag + 1, Refusal.TOO_OLD, None, detail)] == upgrade(group, "a", 2)
    assert (("b", versions["b"]), ("c", versions["c"])) == group.nodes["a"].statistics().versions
    assert [] == switches(group, "a")


def test_an_upgrade_needs_the_version_of_every_server(make_versioned):
    """A new leader knows no versions yet, and no leader knows that of a new learner."""
    group = make_versioned(a=2, b=2, c=2)
    group.add("d", Members())
    group.step("a", MembersProposed(50, Members(voters=tuple("abc"), learners=("d",))))
    group.settle(lambda _, to, message: not (to == "a" and isinstance(message, AppendReply)))
    assert ["d has not answered"] == [refuse.detail for refuse in upgrade(group, "a", 2)]
    restart(group, "d", 2, Recovered())
    group.advance_time(0.5)
    assert [Admit] == [type(effect) for effect in upgrade(group, "a", 2)]


def test_any_server_accepts_an_upgrade_but_not_a_downgrade(make_versioned):
    """The leader decides. To ask for the active version again does no harm."""
    group = make_versioned(a=3, b=3, c=3)
    upgrade(group, "b", 3)
    group.settle()
    assert [Refusal.PASSED] == [refuse.reason for refuse in upgrade(group, "a", 2)]
    upgrade(group, "a", 3)
    group.settle()
    assert [3, 3] == [version for _, version in switches(group, "a")]


def test_an_upgrade_that_was_not_committed_is_undone_with_its_entry(make_versioned):
    """The version is a function of the log."""
    group = make_versioned(a=2, b=2, c=2)
    upgrade(group, "a", 2)
    group.in_flight.clear()
    log = group.nodes["a"]._state.log
    assert 2 == log.version
    group.advance_time(2.0, lambda sender, to, _: "a" not in (sender, to))
    group.propose(group.leader(), b"x")
    group.advance_time(0.5)
    assert 1 == log.version == group.nodes["a"].statistics().version
    assert [] == switches(group, "a")


def test_a_snapshot_carries_the_version(make_versioned):
    """A server that never saw the version entry gets the version from the snapshot."""
    group = make_versioned(a=2, b=2, c=2)
    group.config = tuned(group.config, snapshot_entries=10, tail_entries=0)
    for name in "abc":
        group.nodes[name]._state.config = group.config
    upgrade(group, "a", 2)
    group.settle(lambda sender, to, _: "c" not in (sender, to))
    for k in range(20):
        group.propose("a", b"%d" % k)
        group.settle(lambda sender, to, _: "c" not in (sender, to))
    group.advance_time(0.2)
    assert [2] * len(group.snapshots) == [order.mark.version for _, order in group.snapshots]
    assert group.effects("a", SendSnapshot)
    group.send_snapshots()
    group.advance_time(0.2)
    statistics = group.nodes["c"].statistics()
    assert (2, []) == (statistics.version, switches(group, "c"))
    assert statistics.commit == group.nodes["a"].statistics().commit


def test_earlier_commands_precede_the_version_entry(make_versioned):
    """Proposals of the same step keep their order."""
    group = make_versioned(a=2, b=2, c=2)
    events = (Proposed(91, (b"old",)), UpgradeProposed(92, 2), Proposed(93, (b"new",)))
    group.step("a", *events)
    group.advance_time(0.2)
    kinds = [
        (entry.kind, entry.payload)
        for effect in group.effects("b", Apply)
        for entry in effect.entries
        if entry.payload
    ]
    assert [(Kind.COMMAND, b"old"), (Kind.VERSION, b"2"), (Kind.COMMAND, b"new")] == kinds


@pytest.mark.parametrize("payload", [b"", b"0", b"-1", b"02", b" 2", b"2.0", b"9" * 5000, b"\xb2"])
def test_an_invalid_version_is_refused_when_it_is_decoded(payload):
    """The core can therefore trust the entries in its log."""
    with pytest.raises(ValueError, match="not the version of a machine"):
        read_version(payload)
    run = Entries(1, (1,), (0,), bytes([Kind.VERSION]), (payload,))
    with pytest.raises(ProtocolError, match="not the version of a machine"):
        decode(encode(AppendEntries(1, 0, 0, 0, 1, run)))


@pytest.mark.parametrize("version", [1, 7, VERSION_MAX])
def test_replies_carry_the_supported_version(version):
    """The wire format carries every version up to the maximum."""
    reply = AppendReply(3, 4, None, 5, 2, version)
    assert reply == decode(encode(reply))
    assert version == read_version(b"%d" % version)


def refusals(effects):
    """Return the reasons of the refusals among these effects."""
    return [effect.reason for effect in effects if isinstance(effect, Refuse)]


@pytest.mark.parametrize("is_broken", [False, True])
def test_no_command_comes_between_a_dry_run_and_its_version_entry(make_versioned, is_broken):
    """The leader refuses commands during the pause. After its end, it refuses the entry."""
    group = make_versioned(a=2, b=2, c=2)
    (paused,) = upgrade(group, "a", 2, NO_DRY_RUN)
    assert [Refusal.PAUSED] == refusals(group.step("a", Proposed(100, (b"early",))))
    if is_broken:
        group.advance_time((PAUSE_TIMEOUTS + 1) * group.config.election_timeout)
        assert not refusals(group.step("a", Proposed(101, (b"between",))))
    upgrade(group, "a", 2, NO_DRY_RUN)
    expected = [Refusal.DRY_RUN_OUTDATED] * is_broken
    assert expected == refusals(upgrade(group, "a", 2, paused.first))
