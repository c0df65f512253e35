"""Events: the only input of `Raft.step`."""

from __future__ import annotations

from typing import TypeAlias, final

from attrs import define, field, frozen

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
"""The driver's ID of a request, unique while the server runs. The answer carries it too."""

Ticket: TypeAlias = int
"""The sequence number of a `Persist`. Confirming a ticket also confirms all earlier ones."""


@frozen
class Recovered:
    """The persistent state of Figure 2, as loaded from storage at startup.

    The log may still have entries that the snapshot covers, but there is no gap between the
    snapshot and the log: `entries.first <= mark.index + 1`.
    """

    term: Term = 0
    vote: NodeId | None = None
    mark: SnapshotMark = field(factory=SnapshotMark)
    entries: Entries = field(factory=lambda: Entries(first=1))
    base_term: Term = 0
    """The term of the entry just before `entries.first`."""
    server_id: ServerId = ""
    """Identifies the data directory."""


@final
@define(unsafe_hash=True)
class Received:
    """A message arrived from another server."""

    sender: NodeId
    message: Message
    identity: Identity = ANONYMOUS
    """The sender's `Raft.identity`. Only cores without a server ID may leave it out."""


@frozen
class PeerStopped:
    """A peer's connection broke and its port is closed, so its process has probably ended.

    This is only a hint, which may be late or wrong.
    """

    peer: NodeId


@frozen
class SearchEnded:
    """The driver has looked for an existing cluster, and found that of `peer`, or none."""

    peer: NodeId = ""
    cluster_id: ClusterId = ""


@frozen
class PartReceived:
    """A large message is on its way between this server and `peer`, and a part of it has arrived.

    No heartbeat can overtake the message, so its progress counts as contact. Like `PeerStopped`
    this is only a hint, which may be late or wrong.
    """

    peer: NodeId
    server_id: ServerId = ""
    """The `Identity.server_id` at the other end, because another disk may have taken the name."""


@final
@define(unsafe_hash=True)
class Proposed:
    """A request to append these commands to the log, consecutively and all or none.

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
    """The accepted staleness in seconds; 0 requests a linearizable read."""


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


NOT_REHEARSED = 0
"""The value of `UpgradeProposed.rehearsed` that asks only for a pause of commands."""


@frozen
class UpgradeProposed:
    """A request to switch the cluster to this version of the state machine.

    Answered by `Admit` with the index of the version entry, or by `Refuse`.
    """

    tag: Tag
    version: int
    rehearsed: Index | None = None
    """The index of the state on which the migrations have succeeded; None if there are none."""
    founding: bool = False
    """True in a new cluster, which does not wait for the members that have never answered."""


@frozen
class TransferRequested:
    """A request to transfer leadership to `to` (thesis 3.10). Answered by `Answer` or `Refuse`."""

    tag: Tag
    to: NodeId


@final
@define(unsafe_hash=True)
class Persisted:
    """Everything up to and including this ticket is durable: it survives a power cut."""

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
    """False if the disk is full, so that no entry before the snapshot is kept."""


@frozen
class NotCompacted:
    """The local snapshot at this mark could not be saved; the core may request another one."""

    mark: SnapshotMark


@frozen
class SnapshotRequested:
    """A request to take a snapshot of everything applied so far, although none is due yet."""


@frozen
class SnapshotArrived:
    """The leader's snapshot is complete and durable on our disk, but not yet installed (§7)."""

    sender: NodeId
    term: Term
    """The sender's term, as its `InstallSnapshot` had it."""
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
    """The state of an outvoted server is saved, so a repair may replace it."""


@frozen
class RoomChanged:
    """The disk has run out of room, or has some again. A leader without room refuses commands."""

    is_full: bool


@frozen
class StateAccepted:
    """An operator has declared the state of an outvoted server right."""


Event: TypeAlias = (
    Received
    | PeerStopped
    | SearchEnded
    | PartReceived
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
    | RoomChanged
    | StateAccepted
)
"""Anything that a driver tells the core."""
