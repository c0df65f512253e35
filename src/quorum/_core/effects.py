"""Effects: the actions that `Raft.step` asks the driver to perform.

The driver may perform each effect immediately (see `quorum._core.durability`). It must keep the
order only within three groups: the `Persist` effects, the `Send` effects for one peer, and the
`Apply`, `Restore` and `Snapshot` effects.
"""

from __future__ import annotations

from enum import Enum
from typing import TypeAlias, final

from attrs import define, frozen

from quorum._core.events import Tag, Ticket
from quorum._core.messages import Entries, Index, Message, NodeId, SnapshotMark, Term


class Role(Enum):
    """A server is in one of three states (§5.1)."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Refusal(Enum):
    """The reason why a request was refused. Nothing was written, except possibly with `UNKNOWN`."""

    NOT_LEADER = "not leader"
    """Ask the leader; its name comes with the refusal when it is known."""
    REMOVED = "removed from the cluster"
    """This server gets no more entries; ask another one."""
    STALLED = "the disk has stalled"
    """A write takes longer than `Config.disk_grace`; ask another server."""
    DIFFERS = "the state of this server differs from that of the majority"
    """Its results would be wrong; ask another server."""
    TIED = "the servers' states have diverged, and none has a majority"
    """A read could return another result on each server, so it would not be linearizable."""
    OVERLOADED = "overloaded"
    """Too many bytes wait for a majority or for the state machine: back off."""
    DISK_FULL = "the leader's disk is full"
    """Reads go on. Commands are accepted again when there is room."""
    TRANSFERRING = "leadership is being handed over"
    """A leadership transfer takes at most one election timeout; retry after it."""
    CHANGE_PENDING = "a change of members is under way, or this leader has not committed yet"
    """Retry when the pending change is committed."""
    CONFLICT = "the configuration is not the expected one"
    """Read the current configuration, then retry if the change is still needed."""
    UNKNOWN = "passed on to the leader, which did not answer"
    """It may have been written: the outcome is unknown."""
    TOO_OLD = "a member's machine does not understand this version, or has not said so yet"
    """Install the newer release on every member and learner first; see `Refuse.detail`."""
    PAUSED = "writes are paused while a migration is rehearsed"
    """Retry after the upgrade."""
    REHEARSAL_OUTDATED = "commands may have changed the state since the migration was rehearsed"
    """Rehearse it again."""
    PASSED = "the cluster is at a later version already"
    """A cluster cannot be downgraded."""
    NO_TAKEOVER = "the target was told to take over, but did not become leader in time"
    """It may still do so: check which server leads."""
    NO_MAJORITY = "too many of these voters have lost their disks or do not answer"
    """Start them, and wait until they have caught up."""
    TOO_EARLY = "the change needs voters whose first answer has not reached this leader yet"
    """Retry: within an election timeout they answer, or the refusal becomes `NO_MAJORITY`."""
    TOO_LARGE = "the configuration is too large"
    """Use fewer servers, or shorter names and addresses."""
    UNFIT = "the server is no voter, is behind or does not answer, or no voter would be left"
    """The first three refuse a transfer of leadership, and the last a change of members."""


@final
@define(unsafe_hash=True)
class Send:
    """Send a message to one peer; it may be lost, duplicated or reordered."""

    to: NodeId
    message: Message


@frozen
class SendSnapshot:
    """Stream the newest durable snapshot to a lagging peer, then report `SnapshotSent`.

    Send `term`, `round` and `mark` as an `InstallSnapshot` before the data. The receiver's driver
    reports these values in `SnapshotArrived`.
    """

    to: NodeId
    term: Term
    round: int
    mark: SnapshotMark


@final
@define(unsafe_hash=True)
class Persist:
    """Make this state durable in one atomic write, then report `Persisted(ticket)`.

    `term` and `vote` are always the newest. `entries` are appended after whatever is before
    `entries.first`, and replace what was there. `reset` empties the log and starts it after a
    snapshot that is already on our disk.
    """

    ticket: Ticket
    term: Term
    vote: NodeId | None
    entries: Entries | None = None
    reset: SnapshotMark | None = None


@final
@define(unsafe_hash=True)
class Apply:
    """Apply these committed and durable entries, then report `EntriesApplied(entries.last)`."""

    entries: Entries


@frozen
class Restore:
    """Restore the state machine from this snapshot, then report `EntriesApplied(mark.index)`."""

    mark: SnapshotMark


@frozen
class Snapshot:
    """Take a snapshot after all earlier `Apply` effects are done, and before any later one.

    When it is durable, report `Compacted(mark)`.
    """

    mark: SnapshotMark


@frozen
class Trim:
    """The snapshot at `mark` is now current; delete older ones and the log before `first`."""

    mark: SnapshotMark
    first: Index
    base_term: Term
    """The term of the entry just before `first`."""


@final
@define(unsafe_hash=True)
class Admit:
    """The tagged request was appended at index `first` in term `term`, but is not committed yet.

    The request succeeded if the entry that is applied at that index has this term. Otherwise it was
    superseded and will never be applied.
    """

    tag: Tag
    first: Index
    term: Term


@final
@define(unsafe_hash=True)
class Answer:
    """The tagged request may proceed: the state machine has applied at least `index`."""

    tag: Tag
    index: Index


@frozen
class Refuse:
    """The tagged request was refused."""

    tag: Tag
    reason: Refusal
    leader: NodeId | None = None
    detail: str = ""
    """More about the reason, for people. With `TOO_OLD` it names the members."""


@frozen
class Announce:
    """This server's role, term or view of the leader has changed."""

    role: Role
    term: Term
    leader: NodeId | None
    because: str = ""
    """A short human-readable reason."""


@frozen
class Report:
    """Log a message for operators."""

    event: str
    """A stable, machine-readable name of the event."""
    text: str
    """The message, without the server's name."""
    warning: bool = True


Effect: TypeAlias = (
    Send
    | Persist
    | Apply
    | Admit
    | Answer
    | Refuse
    | Announce
    | Restore
    | Snapshot
    | SendSnapshot
    | Trim
    | Report
)
"""Anything that the core asks of its driver."""
