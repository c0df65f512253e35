"""Events: the only input to `Raft.step`."""

from __future__ import annotations

from typing import TypeAlias, final

from attrs import Factory, define, field, frozen

from quorum._core.messages import (
    ANONYMOUS,
    ClusterId,
    Digest,
    Entries,
    Identity,
    Index,
    Members,
    Message,
    NodeId,
    ServerId,
    SnapshotMark,
    Term,
)

Tag: TypeAlias = int
"""A request ID chosen by the driver, unique while the server runs. The response echoes it."""

Ticket: TypeAlias = int
"""The sequence number of a `Persist`. Confirming a ticket also confirms all earlier ones."""


@frozen
class Recovered:
    """The persistent state of Figure 2, as loaded from storage at startup.

    `mark` is the snapshot of the last durable `Trim` or `Persist.reset`, which is not always the
    newest one on disk. The log must contain the snapshot's last entry, or begin directly after it.
    `Raft` raises `ValueError` if the fields contradict each other.
    """

    term: Term = 0
    vote: NodeId | None = None
    mark: SnapshotMark = field(factory=SnapshotMark)
    entries: Entries = field(factory=lambda: Entries(first=1))
    base_term: Term = Factory(lambda self: self._implied_base_term(), takes_self=True)
    """The term of the entry just before `entries.first`. Required unless the log begins at entry 1
    or directly after the snapshot."""
    server_id: ServerId = ""
    """Identifies the data directory, which must never be copied or rolled back."""

    def _implied_base_term(self) -> Term:
        return self.mark.term if self.entries.first == self.mark.index + 1 else 0


@final
@define(unsafe_hash=True)
class Received:
    """A message arrived from another server."""

    sender: NodeId
    message: Message
    identity: Identity = ANONYMOUS
    """The sender's `Raft.identity`. Only cores without a server ID may omit it."""


@frozen
class PeerStopped:
    """A peer's connection broke and its port is closed, so its process has probably exited.

    This is only a hint, which may be late or wrong.
    """

    peer: NodeId


@frozen
class LocalPause:
    """This server could not run for a while, for example during a garbage collection.

    It has sent and read nothing meanwhile, so the time does not count as silence of its peers.
    Report it before the other events of the first step after the pause.
    """

    seconds: float


@frozen
class SearchEnded:
    """The driver's search for an existing cluster found either `peer`'s cluster or none."""

    peer: NodeId = ""
    cluster_id: ClusterId = ""


@frozen
class ChunkReceived:
    """A chunk of a large message in transit between this server and `peer` has arrived.

    No heartbeat can overtake the message, so its progress counts as contact. Like `PeerStopped`
    this is only a hint, which may be late or wrong.
    """

    peer: NodeId
    server_id: ServerId = ""
    """The peer's `Identity.server_id`, since a different disk may have taken over its name."""


@final
@define(unsafe_hash=True)
class Proposed:
    """A request to append these commands to the log, consecutively and atomically.

    Answered by `Admit` (with their log index) or `Refuse`.
    """

    tag: Tag
    commands: tuple[bytes, ...]


@final
@define(unsafe_hash=True)
class ReadRequested:
    """The application wants to read the state machine (thesis 6.4).

    Answered by `Answer` once leadership is confirmed and the read index is applied, or `Refuse`.
    """

    tag: Tag
    lease: bool = False
    """If True, the read uses this server's lease, or asks for one (`Config.read_lease`)."""
    max_age: float = 0.0
    """The maximum staleness in seconds; 0 requests a linearizable read."""
    has_watches: bool = False
    """True if watches on this server wait for new entries. Until its next read, a follower then
    gets commit offers even for the writes of other servers."""


@frozen
class MembersProposed:
    """A request to change the cluster's configuration to these members (§6).

    `outgoing` is ignored: the core derives the joint configuration. With `expected`, the change is
    refused unless the active configuration has this log index (compare and set). Answered by
    `Admit` with the index of the joint entry, or by `Refuse`.
    """

    tag: Tag
    members: Members
    expected: Index | None = None


NO_DRY_RUN = 0
"""The value of `UpgradeProposed.dry_run_index` that asks only for a pause of commands."""


@frozen
class UpgradeProposed:
    """A request to switch the cluster to this version of the state machine.

    Answered by `Admit` with the index of the version entry, or by `Refuse`.
    """

    tag: Tag
    version: int
    dry_run_index: Index | None = None
    """The index at which the migrations' dry run succeeded; None if there are none."""
    is_bootstrap: bool = False
    """True in a new cluster, which does not wait for members that have never responded."""


@frozen
class TransferRequested:
    """A request to transfer leadership to `to` (thesis 3.10). Answered by `Answer` or `Refuse`."""

    tag: Tag
    to: NodeId


@final
@define(unsafe_hash=True)
class Persisted:
    """Everything up to and including this ticket is durable: it survives a power failure."""

    ticket: Ticket


@final
@define(unsafe_hash=True)
class EntriesApplied:
    """The state machine has applied everything up to and including this index."""

    index: Index


@frozen
class Digested:
    """The driver has taken a digest of the state machine (see `extensions.comparison`)."""

    digest: Digest
    environment: str = ""
    """See `ServerDigests.environment`."""


@frozen
class Compacted:
    """A local snapshot at this mark is durable, so the log before it can be discarded (§7)."""

    mark: SnapshotMark
    keep_tail: bool = True
    """False if the disk is full, in which case no entries before the snapshot are retained."""
    tail_bytes: int | None = None
    """The size above which entries cost more to send than the snapshot; None if it is unknown."""


@frozen
class NotCompacted:
    """The local snapshot at this mark could not be saved; the core may request another one."""

    mark: SnapshotMark


@frozen
class SnapshotRequested:
    """A request to snapshot everything applied so far, even though no snapshot is due."""


@frozen
class SnapshotArrived:
    """The leader's snapshot is complete and durable on our disk, but not yet installed (§7)."""

    sender: NodeId
    term: Term
    """The sender's term, from its `InstallSnapshot`."""
    round: int
    mark: SnapshotMark


@frozen
class SnapshotSent:
    """The transfer for a `SendSnapshot` effect has succeeded or failed."""

    to: NodeId
    mark: SnapshotMark
    ok: bool


@frozen
class StateDiscarded:
    """The state machine's state is wrong, and the log cannot repair it (`extensions.repair`)."""


@frozen
class StateBackedUp:
    """A diverged server's state has been backed up, so a repair may replace it."""


@frozen
class DiskFullChanged:
    """The disk has filled up or has space again. A leader with a full disk rejects commands."""

    is_full: bool


@frozen
class StateAccepted:
    """An operator has declared a diverged server's state authoritative."""


Event: TypeAlias = (
    Received
    | PeerStopped
    | LocalPause
    | SearchEnded
    | ChunkReceived
    | Persisted
    | EntriesApplied
    | Proposed
    | ReadRequested
    | MembersProposed
    | UpgradeProposed
    | TransferRequested
    | Digested
    | Compacted
    | NotCompacted
    | SnapshotRequested
    | SnapshotArrived
    | SnapshotSent
    | StateDiscarded
    | StateBackedUp
    | DiskFullChanged
    | StateAccepted
)
"""Any input that a driver passes to the core."""
