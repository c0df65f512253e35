"""The exceptions of `quorum`, and how to handle each of them. `catalog` raises the same classes.

The most common ones are also in `quorum`. All of them form this tree::

 QuorumError
 ├── ProposalError            a request did not succeed
 │   ├── Unavailable          nothing was written, and nothing will be: a retry is safe
 │   │   ├── NotLeader        ask `leader`
 │   │   │   └── DiskStalled  this server's disk hangs; ask another one
 │   │   ├── Overloaded       back off, then retry
 │   │   ├── Superseded       appended, then replaced by another leader's entry
 │   │   └── StateDiffers     this server's state is not that of the majority; ask another one
 │   ├── Indeterminate        may have happened, may still happen
 │   └── ChangeRefused        the configuration or leadership was not changed; see `reason`
 ├── Denied                   a `Guarded` class does not allow this to the caller's token
 ├── CommandFailed            applied, and the machine answered with an error (on every replica)
 ├── AppliedWithoutResult     applied, and done; only its result cannot be given
 ├── SessionExpired           a client session has ended: nothing more is applied for it
 ├── ClusterRecovered         a client has found that its cluster was restored; writes may be lost
 ├── MachineFailed            the state machine raised: the node stops
 │   └── MachineTooOld        the cluster uses a version that this release does not support
 ├── Stopped                  this server has shut down; `in_doubt` gives the request's outcome
 │   └── ServerRemoved        this server was removed from the cluster; ask another one
 ├── ConfigError              nothing started; correct the setting named
 │   └── AlreadyFounded       the cluster was founded with other members; nothing was changed
 ├── ProtocolError            data is invalid, or cannot be encoded; no state has changed
 │   └── WrongCluster         a peer of another cluster, or of another protocol version
 └── StorageError             the node stops; what was acknowledged is on the other disks
     ├── DiskFull             a storage has no room; its server makes some, or waits
     ├── SnapshotFailed       one snapshot was not saved; the server continues
     ├── CorruptJournal       damage that no crash explains; nothing was changed
     ├── UnsupportedFormat    a file of another release of quorumkit; not damaged, and not touched
     └── WrongDirectory       the directory belongs to another server or cluster; not touched

The classes add the sentence that says what became of the request.
"""

from __future__ import annotations

from typing import Final

from quorumkit._errors import IN_DOUBT, NOT_WRITTEN, ErrorWithOutcome, InterruptedRequest

__all__ = [
    "AlreadyFounded",
    "AppliedWithoutResult",
    "ChangeRefused",
    "ClusterRecovered",
    "CommandFailed",
    "ConfigError",
    "CorruptJournal",
    "Denied",
    "DiskFull",
    "DiskStalled",
    "Indeterminate",
    "MachineFailed",
    "MachineTooOld",
    "NotLeader",
    "Overloaded",
    "ProposalError",
    "ProtocolError",
    "QuorumError",
    "ServerRemoved",
    "SessionExpired",
    "SnapshotFailed",
    "StateDiffers",
    "Stopped",
    "StorageError",
    "Superseded",
    "Unavailable",
    "UnsupportedFormat",
    "WrongCluster",
    "WrongDirectory",
]

_FILES_UNCHANGED: Final = "The files were not changed."


class QuorumError(Exception):
    """Any error that `quorum` or `catalog` raises on purpose."""


class ProposalError(QuorumError, ErrorWithOutcome):
    """A proposal, a read or a membership change did not succeed."""


class Unavailable(ProposalError):
    """The request cannot be served now, usually because too few voters answer; the text says why.

    Nothing was written, and nothing will be, so a retry is safe.
    """

    outcome = NOT_WRITTEN


class NotLeader(Unavailable):
    """This server does not lead. Nothing was written; retry at `leader`, or elsewhere if None."""

    def __init__(self, leader: str | None, silent: tuple[str, ...] = ()) -> None:
        super().__init__(leader, silent)
        self.leader = leader
        self.silent = silent
        """Voters that do not answer this server while no leader is known."""

    @property
    def reason(self) -> str:
        """Whom to ask instead, or why no leader is known."""
        if self.leader is not None:
            detail = f"ask {self.leader}"
        elif self.silent:
            silent = ", ".join(self.silent)
            detail = f"without a majority no leader is known, and there is no answer from {silent}"
        else:
            detail = "no leader is known: retry shortly"
        return f"not the leader; {detail}"


class DiskStalled(NotLeader):
    """This server's disk has not answered for `Config.disk_grace`. Ask another server."""

    @property
    def reason(self) -> str:
        """That the disk has stalled."""
        return "the disk of this server has stalled: ask another server"


class Overloaded(Unavailable):
    """Too many requests wait, or the disk is full. Nothing was written; back off and retry."""


class ChangeRefused(ProposalError):
    """A change of members or of leadership was not begun; the text says why."""

    outcome = "The members were not changed."


class Superseded(Unavailable):
    """Another leader's entry replaced this one, so it will never be applied. Retrying is safe."""


class Indeterminate(ProposalError):
    """The outcome is unknown: it may have been committed or may yet be.

    Retrying makes it happen at least once; not retrying makes it happen at most once. Read the
    state, or use commands that may be applied twice without harm.
    """

    outcome = IN_DOUBT


CHOOSE_A_STATE = (
    "If no server with the right state is left, choose one with `quorum accept DIRECTORY`"
)
END_A_TIE = (
    "No state has a majority, so none is replaced. Start the servers that are down. If that does "
    "not decide it, choose the state of one server with `quorum accept DIRECTORY`"
)


class StateDiffers(Unavailable):
    """This server's state differs from the right one, so it answers nothing until its repair.

    In a tie, where no state has a majority, each server raises this for linearizable reads. Ask
    another server, and see "Replicas differ" in `docs/raft/operations.md`.
    """


class Denied(QuorumError):
    """A `Guarded` class does not allow this to the caller's token.

    Nothing was written, unless a command has raised it, so that it is a `CommandFailed` too.
    """


class CommandFailed(QuorumError):
    """The state machine answered the command with an error, on every replica.

    If a method of a replicated object has raised an exception, `do` and a client's `read` raise an
    error that is also an instance of that exception's class, with its arguments and attributes.
    Its `__cause__` shows the traceback at the server, unless the first answer was lost on its way.
    """

    details = b""
    """The method's exception in encoded form, on its way to the caller."""

    def __init__(self, *args: object, details: bytes = b"") -> None:
        super().__init__(*args)
        self.details = details


class AppliedWithoutResult(QuorumError, ErrorWithOutcome):
    """The command was applied once, but its result is too large or cannot be serialized.

    Do not retry it; read its effect from the state.
    """

    outcome = "The command was applied: do not repeat it."


class SessionExpired(QuorumError, ErrorWithOutcome):
    """The session has ended, and its commands are no longer applied. Open a new one.

    If `never_happened` is True, the command was not applied and never will be. Otherwise an earlier
    attempt may have been applied, so read the state before you retry.
    """

    def __init__(self, message: str, *, never_happened: bool = False) -> None:
        super().__init__(message)
        self.never_happened = never_happened
        self.outcome = (
            NOT_WRITTEN
            if never_happened
            else "The command may have been applied earlier, but cannot be applied later."
        )


class ClusterRecovered(QuorumError, InterruptedRequest):
    """The cluster was recovered, or restored from a backup, since this client last used it.

    Acknowledged writes may be lost, so read again what you rely on. A client raises this once, for
    all calls that it sends together, and so does each of its watches. Further calls go to the
    recovered cluster. `in_doubt` says whether this request may have happened before the recovery.
    """


class MachineFailed(QuorumError):
    """The state machine raised or broke its contract. The server stops: fix it, then restart."""


class MachineTooOld(MachineFailed):
    """The cluster uses a version that this server's state machine does not support.

    No command was applied with the wrong version, and the stored data is intact. Install the newer
    release, then restart this server.
    """


class Stopped(QuorumError, InterruptedRequest):
    """This server is shutting down. If `in_doubt`, the others may still commit the request."""


class ServerRemoved(Stopped):
    """This server was removed from the cluster, and gets no more entries. Ask another one."""


class ConfigError(QuorumError, ValueError):
    """A setting is invalid; nothing was started. The text names it and its range."""


class AlreadyFounded(ConfigError, ErrorWithOutcome):
    """The data directory was already bootstrapped with other members. It was not changed.

    A cluster is bootstrapped only once. Omit the members or give the original ones, and use
    `Server.change_members`.
    """

    outcome = _FILES_UNCHANGED


class ProtocolError(QuorumError, ValueError):
    """A peer or a file gave invalid data, or a message cannot be encoded. No state has changed."""


class WrongCluster(ProtocolError):
    """A peer of another cluster, or without a common protocol version, was refused."""


class StorageError(QuorumError):
    """A disk operation failed. The server acknowledges nothing more: repair it, then restart."""


class DiskFull(StorageError):
    """The disk has no room for a write to the log. Nothing was written, and the storage is usable.

    The server then compacts its log, or waits for room, and repeats the write.
    """


class SnapshotFailed(StorageError):
    """A snapshot was not saved; the one before it and the log are as they were.

    The server goes on, logs this, and tries again later. Until then its log grows.
    """


class CorruptJournal(StorageError, ErrorWithOutcome):
    """Damage that no crash explains. Nothing was changed.

    Move all files out of the directory and start the server again, which then receives the state
    from the leader. The attributes repeat the details of the message for programs.
    """

    outcome = _FILES_UNCHANGED

    file: str = ""
    """The damaged file's name."""
    offset: int = 0
    """The byte offset of the damage in the file."""
    what: str = ""
    """A description of the damage."""
    intact: int | None = None
    """The index of the last intact entry, or None if it is unknown."""


class UnsupportedFormat(StorageError):
    """Another release of quorumkit wrote a file in a format that this one does not read.

    The file is intact, and was not changed. Use the release that wrote it.
    """


class WrongDirectory(StorageError, ErrorWithOutcome):
    """The data directory belongs to another server or cluster; it was not touched."""

    outcome = _FILES_UNCHANGED


def describe_loss(names: tuple[str, ...]) -> str:
    """Return the diagnosis and the remedy for a majority that has lost its data."""
    return (
        f"a majority has lost its data: the data directories of {', '.join(names)} are new, so no "
        f"leader can be elected. Start them with their old directories, or stop all servers and "
        f"run `quorum recover` on the survivor with the newest log"
    )


def how_to_rejoin(directory: object) -> str:
    """Return the steps for a server whose directory is damaged."""
    return (
        f"If the other servers are a healthy majority, move everything out of {directory}, and "
        f"start this server again: it gets the data from them. Otherwise use `quorum recover` on "
        f"an intact server, or `quorum backup restore`. Do not put older copies of the files back"
    )
