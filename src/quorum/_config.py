"""Server settings. See `help(quorum.Config)` for the list."""

from __future__ import annotations

from math import inf
from typing import Any

from attrs import evolve, field, fields, fields_dict, frozen

from quorum.errors import ConfigError

DISK_GRACE = 2.0
"""The default of `Config.disk_grace`, in seconds."""


@frozen(kw_only=True)
class Tuning:
    """Switches and limits that only tests and simulators vary. They are not public.

    Args:
        pre_vote: ask the other servers before an election (thesis, 9.6), so that a server that was
            cut off does not disturb the leader when it returns.
        check_quorum: a leader that hears from no majority for an election timeout steps down, and
            servers that hear a leader ignore candidates. Together with `pre_vote` this keeps a
            partly connected cluster available.
        stamp_interval: time without an entry after which the leader appends an empty one, so that
            cluster time survives a restart of all servers. Further pauses double, up to ten
            minutes. None: never, but `open_replica` uses 5 s if a command takes a `Moment`.
        thrifty_after: after this many rounds, each within `commit_delay` of the one before, the
            leader sends rounds only to a majority. The other followers receive a batch after at
            most four times `commit_delay`. This saves messages and syncs; `commit_delay=0` disables
            it.
        snapshot_entries: also take a snapshot whenever this many entries have accumulated. In a
            simulation no log is expensive to apply, and this makes snapshots happen at known
            indexes.
        entries_max: entries in one AppendEntries message.
        inflight_max: AppendEntries messages without a reply that a leader sends to one follower.
        inflight_bytes_max: payload bytes without a reply that a leader sends to one follower. One
            message is always allowed.
        uncommitted_bytes_max: payload bytes in the leader's log that no majority has stored. Above
            it, commands raise `Overloaded`, so that memory stays bounded without followers.
        pending_max: commands and reads that wait for a result at one server. Above it, further ones
            raise `Overloaded`.
        pending_bytes_max: bytes of the commands at one server that the leader has not accepted or
            refused yet. Above it, further ones raise `Overloaded`.
        unapplied_bytes_max, catch_up_bytes_max: replace the functions of these names.

    """

    pre_vote: bool = True
    check_quorum: bool = True
    stamp_interval: float | None = None
    snapshot_entries: int | None = None
    thrifty_after: int = 64
    entries_max: int = 1024
    inflight_max: int = 16
    inflight_bytes_max: int = 16 << 20
    uncommitted_bytes_max: int = 64 << 20
    pending_max: int = 65536
    pending_bytes_max: int = 128 << 20
    unapplied_bytes_max: int | None = None
    catch_up_bytes_max: int | None = None

    def __attrs_post_init__(self) -> None:
        _check_types_and_counts(self)
        if self.snapshot_entries is not None and self.snapshot_entries < 1:
            raise ConfigError(f"snapshot_entries is {self.snapshot_entries}, must be at least 1")
        if self.stamp_interval is not None and self.stamp_interval <= 0:
            raise ConfigError(f"stamp_interval is {self.stamp_interval} s, must be above 0")


@frozen(kw_only=True)
class Config:
    """A server's timing, limits and options. Use the same values throughout a cluster.

    Start with `Config.lan()` (the defaults) or `Config.wan()`, and change individual settings with
    `attrs.evolve`. Times are in seconds, sizes in bytes. An invalid setting raises `ConfigError`,
    which names the setting and its valid range.

    Args:
        heartbeat: interval between messages from an idle leader. Smaller values detect a failed
            leader sooner, at the cost of more traffic. The election timeout should span ten
            heartbeats.
        election_timeout: minimum time without a leader before a follower starts an election. The
            actual wait is randomized between one and two times this value (paper, 5.2). It must be
            well above a round trip plus a disk write.
        priority: election priority, above 0 and at most 1. A server with priority 0.5 waits twice
            as long before starting an election, which favours the others. May differ between
            servers.
        campaign_at_start: request pre-votes immediately at startup, so that a restarted cluster
            need not wait for an election timeout. Servers that have a leader reject the request.
        read_lease: read lease duration; 0.1 suits a single data centre. For this long after a
            `read_barrier(lease=True)`, further lease reads on that server need no messages. Commits
            wait for the lease holder in the meantime, and a new leader waits 1.25 times this
            duration. If a machine is suspended or its clock stops, its reads can be stale for this
            long afterwards. The cluster uses the smallest value among its members, so 0 or None on
            any server disables leases.
        forward: have followers forward commands to the leader instead of rejecting them with
            `NotLeader`. This is simpler for callers, but a lost message makes the outcome of their
            commands `Indeterminate`. `open_replica` always enables it.
        disk_grace: how long a disk write may take before the server steps down, rejects requests
            and reports that it is not ready. This keeps a stalled disk from blocking the cluster or
            its clients. Set it above the longest acceptable `fsync`. A longer `election_timeout`
            raises it to the same value.
        commit_delay: how long an idle leader waits before notifying followers of a commit, unless
            entries or a heartbeat carry the commit index first. Smaller values unblock follower
            reads sooner; 0 costs one extra message per isolated write.
        command_bytes_max: maximum command size, up to 64 MiB. Larger commands raise `ValueError`. A
            `catalog` agent needs at least 2 MiB.
        message_bytes_max: size limit for batching commands into one message between servers. A
            larger command is sent on its own. Lower this if the link limits message size or often
            drops large messages.
        snapshot_bytes: maximum total size of the entries applied between snapshots. A snapshot is
            usually taken sooner, once replaying the entries would make a restart slow. This also
            scales the memory for entries that are waiting for the state machine, or for a follower
            that is receiving a snapshot.
        tail_entries: number of entries retained before a snapshot, so that a slightly lagging
            follower can catch up from the log. Fewer are retained if they exceed `snapshot_bytes`
            or the size of the snapshot. Lower it if commands are small but slow to replay.
        fork: serialize a large replicated object in a forked child process, for snapshots and
            replica comparison. Otherwise a thread serializes it while commands wait; heartbeats
            continue. Servers fork only on Linux, and never if a native library such as gRPC has
            started threads. May differ between servers.

    """

    heartbeat: float = 0.05
    election_timeout: float = 0.5
    priority: float = 1.0
    campaign_at_start: bool = False
    read_lease: float | None = None
    forward: bool = False
    disk_grace: float = DISK_GRACE
    commit_delay: float = 0.005
    command_bytes_max: int = 8 << 20
    message_bytes_max: int = 1 << 20
    snapshot_bytes: int = 256 << 20
    tail_entries: int = 10_000
    fork: bool = True
    tuning: Tuning = field(factory=Tuning, repr=False)

    def __attrs_post_init__(self) -> None:
        _check_types_and_counts(self)
        if self.heartbeat <= 0:
            raise ConfigError(f"heartbeat is {self.heartbeat} s, must be above 0")
        if self.election_timeout < 2 * self.heartbeat:
            raise ConfigError(
                f"election_timeout is {self.election_timeout} s, must be at least two heartbeats "
                f"({2 * self.heartbeat} s); ten are advised"
            )
        if not 0 < self.priority <= 1:
            raise ConfigError(f"priority is {self.priority}, must be above 0 and at most 1")
        if self.read_lease is not None and self.read_lease < 0:
            raise ConfigError(f"read_lease is {self.read_lease} s, must not be negative")
        if self.campaign_at_start and not self.tuning.pre_vote:
            raise ConfigError("campaign_at_start needs pre_vote")
        if self.commit_delay < 0:
            raise ConfigError(f"commit_delay is {self.commit_delay} s, must not be negative")
        if self.disk_grace < (minimum := min(self.election_timeout, DISK_GRACE)):
            raise ConfigError(f"disk_grace is {self.disk_grace} s, must be at least {minimum} s")
        # A computed default would not do, because `evolve` passes the old value explicitly.
        object.__setattr__(self, "disk_grace", max(self.disk_grace, float(self.election_timeout)))
        if self.command_bytes_max > self.tuning.uncommitted_bytes_max:
            raise ConfigError(
                f"command_bytes_max is {self.command_bytes_max}, must be at most "
                f"{self.tuning.uncommitted_bytes_max}"
            )

    @classmethod
    def lan(cls) -> Config:
        """Return settings for a single data centre, with round trips of a few milliseconds."""
        return cls()

    @classmethod
    def wan(cls) -> Config:
        """Return settings for distant servers, with round trips of up to 300 ms."""
        return evolve(cls(), heartbeat=0.5, election_timeout=5.0, disk_grace=10.0)


def unapplied_bytes_max(config: Config) -> int:
    """Return the memory for committed entries that the state machine has not applied yet.

    Above it, commands raise `Overloaded`, and a follower takes no further entries. It exceeds
    `snapshot_bytes`, which a restart applies again.
    """
    return config.tuning.unapplied_bytes_max or max(2 * config.snapshot_bytes, 32 << 20)


def catch_up_bytes_max(config: Config) -> int:
    """Return the memory for entries that a follower will need after the snapshot that it receives.

    A leader keeps them beyond `tail_entries`.
    """
    return config.tuning.catch_up_bytes_max or max(4 * config.snapshot_bytes, 1 << 30)


def tuned(config: Config, **changes: Any) -> Config:
    """Like `attrs.evolve`, but also accept the fields of `Tuning`."""
    internal = {name: changes.pop(name) for name in fields_dict(Tuning) if name in changes}
    return evolve(config, tuning=evolve(config.tuning, **internal), **changes)


def _check_types_and_counts(settings: Config | Tuning) -> None:
    for attribute in fields(type(settings)):
        name = attribute.name
        value = getattr(settings, attribute.name)
        _check_type(name, value, attribute.default)
        minimum = 0 if name == "tail_entries" else 1
        if type(attribute.default) is int and value < minimum:
            raise ConfigError(f"{name} is {value}, must be at least {minimum}")


def _check_type(name: str, value: object, default: object) -> None:
    """Raise `ConfigError` unless a value has the type of the default."""
    if name == "tuning":
        if not isinstance(value, Tuning):
            raise ConfigError(f"tuning={value!r} is not a setting for users; leave it out")
    elif isinstance(default, bool):
        if not isinstance(value, bool):
            raise ConfigError(f"{name} is {value!r}, must be true or false")
    elif value is None and default is None:
        return
    elif isinstance(default, int):
        if type(value) is not int:
            raise ConfigError(f"{name} is {value!r}, must be a whole number, without a unit")
    elif type(value) not in (int, float) or not -inf < value < inf:  # type: ignore[operator]
        raise ConfigError(f"{name} is {value!r}, must be a number, without a unit (seconds)")
