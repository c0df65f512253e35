"""Effects: the actions that `Raft.step` asks the driver to perform.

The driver may perform each effect immediately (see `quorum._core.durability`). It must preserve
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
    """The three states that a server can be in (§5.1)."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Refusal(Enum):
    """Why a request was rejected. Nothing was written, except possibly with `UNKNOWN`."""

    NOT_LEADER = "not leader"
    """Retry on the leader. The refusal includes its name, if known."""
    REMOVED = "removed from the cluster"
    """This server no longer receives entries. Try another server."""
    STALLED = "the disk has stalled"
    """A disk write has exceeded `Config.disk_grace`. Try another server."""
    DIFFERS = "the state of this server differs from that of the majority"
    """This server's state has diverged, so its results would be wrong. Try another server."""
    TIED = "the servers' states have diverged, and none has a majority"
    """Each server could return a different result, so a read would not be linearizable."""
    OVERLOADED = "overloaded"
    """Too much data is waiting to be committed or applied. Back off and retry."""
    DISK_FULL = "the leader's disk is full"
    """Reads still work. Commands are accepted again once disk space is available."""
    TRANSFERRING = "leadership is being handed over"
    """A leadership transfer takes at most one election timeout; retry after it."""
    CHANGE_PENDING = "a change of members is under way, or this leader has not committed yet"
    """Retry when the pending change is committed."""
    CONFLICT = "the configuration is not the expected one"
    """Read the current configuration, then retry if the change is still needed."""
    UNKNOWN = "passed on to the leader, which did not answer"
    """The outcome is unknown: the request may have been written."""
    TOO_OLD = "a member's machine does not understand this version, or has not said so yet"
    """Install the newer release on every member and learner first; see `Refuse.detail`."""
    PAUSED = "writes are paused during the dry run of a migration"
    """Retry after the upgrade."""
    DRY_RUN_OUTDATED = "commands may have changed the state since the dry run of the migration"
    """Repeat the migration's dry run."""
    PASSED = "the cluster is at a later version already"
    """A cluster cannot be downgraded."""
    NO_TAKEOVER = "the target was told to take over, but did not become leader in time"
    """The target may still take over. Check which server is the leader."""
    NO_MAJORITY = "too many of these voters have lost their disks or do not answer"
    """Start the missing voters and wait for them to catch up."""
    TOO_EARLY = "the change needs voters whose first answer has not reached this leader yet"
    """Retry. Within an election timeout, the voters respond or this becomes `NO_MAJORITY`."""
    TOO_LARGE = "the configuration is too large"
    """Use fewer servers, or shorter names and addresses."""
    UNFIT = "the server is no voter, is behind or does not answer, or no voter would be left"
    """The transfer target cannot lead, or the membership change would leave no voter."""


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

    `term` and `vote` are always current. `entries` are appended after the entry preceding
    `entries.first`, replacing any existing entries from there on. `reset` empties the log and
    starts it after a snapshot that is already on our disk.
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
    """The snapshot at `mark` is now current; delete older ones and the log before `first`.

    It may overtake pending writes, or lag behind them. Skip it if the stored snapshot is newer, or
    if the stored log begins after `first`.
    """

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
    """The tagged request was rejected."""

    tag: Tag
    reason: Refusal
    leader: NodeId | None = None
    detail: str = ""
    """Human-readable details. For `TOO_OLD`, the names of the outdated members."""


@frozen
class Announce:
    """This server's role, term or view of the leader has changed."""

    role: Role
    term: Term
    leader: NodeId | None
    reason: str = ""
    """A short human-readable reason."""


@frozen
class Report:
    """Log a message for operators."""

    event: str
    """A stable, machine-readable event name."""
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
"""Any action that the core asks its driver to perform."""
