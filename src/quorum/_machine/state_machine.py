"""The state machine interface that an application implements.

Given the same commands in the same order, every replica must reach the same state and return the
same results. A state machine must therefore be deterministic, and must not read clocks, random
sources or files. If it needs the time or a unique number, it uses the timestamp (`Entries.stamps`)
or the index of the command.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextvars import Context, ContextVar
from functools import partial
from logging import WARNING
from pathlib import Path
from traceback import TracebackException
from typing import Any, BinaryIO, Final, Protocol, TypeAlias, runtime_checkable

from attrs import field, frozen

from quorum._core.messages import Entries, Entry, Index
from quorum._log import log_event
from quorum._machine.local_errors import describe, raise_if_local
from quorum.errors import (
    AppliedWithoutResult,
    CommandFailed,
    ConfigError,
    MachineTooOld,
    QuorumError,
    SessionExpired,
)
from quorumkit._functions import is_deferred

SnapshotData: TypeAlias = bytes | Iterable[bytes]
"""A serialized state: either bytes, or lazily produced chunks (ideally up to 1 MiB each)."""

VERSIONS_MAX: Final = 10_000
"""The highest version that a state machine may declare: an upgrade passes through each one."""


class StateMachine(ABC):
    """Base class for state machines. Commands arrive in runs (batches of consecutive entries).

    A subclass implements `apply`, `snapshot` and `restore`. Everything else has a default.
    """

    version: int = 1
    """The highest command version that the state machine supports.

    It must support all earlier versions too. See `Server.upgrade` for rolling upgrades.
    """

    release: int = 0
    """A 64-bit digest of the state machine's types and migrations.

    Servers report it to the leader, which uses it to tell when they all run the same release. Older
    releases have lower numbers.
    """

    in_thread: bool = False
    """Set to True to run a slow state machine in its own thread, so that heartbeats continue.

    You must then read the state only through `Server.read_stale`. While the state machine lags by
    more than twice `Config.snapshot_bytes`, commands raise `Overloaded`.
    """

    @abstractmethod
    def apply(self, entries: Entries) -> Sequence[Any]:
        """Apply a run of commands, in order; return one result for each.

        Returning a `Failed` raises `CommandFailed` in the caller that proposed the command. Raising
        an exception here means that the state machine itself is broken, and stops the server.
        Replicas split the log into runs differently, so results may depend only on the commands and
        their order, never on run boundaries.
        """

    @abstractmethod
    def snapshot(self) -> SnapshotData:
        """Return the whole state, from which `restore` can rebuild an equal state machine.

        Nothing is applied until this method returns, so keep it fast. Return a large state as an
        iterator of chunks, with any boundaries. A worker thread consumes the iterator while `apply`
        and `restore` continue, and must not see their changes, so give it copies or references to
        immutable data (copy-on-write). For the same reason, this method may return a generator but
        must not `yield` itself.

        Errors raised here or by the iterator are logged. The server keeps running, and its log
        grows until a snapshot succeeds.
        """

    @abstractmethod
    def restore(self, snapshot: bytes) -> None:
        """Replace the state with a snapshot, which may come from any replica."""

    # Large and slow machines.

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """Build a new state from a snapshot, and return a function that installs it.

        Override this to restore a large snapshot incrementally; the default passes the whole
        snapshot to `restore`. It runs in a worker thread, concurrently with readers, so it must not
        modify the current state. The returned function runs in the thread that applies commands.
        Chunk boundaries may differ from the ones that `snapshot` produced.
        """
        return partial(self.restore, b"".join(chunks))

    def is_large(self) -> bool:
        """Return whether `snapshot` and `state_digest` would block the event loop for too long.

        If so, they run in a forked child process, or in a thread while commands are paused (see
        `Config.fork`). They must then do nothing but read memory.
        """
        return False

    def quick_copy(self) -> StateMachine | None:
        """Return a copy unaffected by later commands, or None if that would be slow.

        Copying should take only milliseconds. A server that cannot fork reads this copy of a large
        state in a thread, so commands need not wait. The copy is used only for snapshots and
        digests.
        """
        return None

    # Releases and recovery.

    def upgrade(self, version: int) -> None:
        """Switch to the behaviour of this version. A new state machine starts at version 1.

        Called at the same entry on every replica, once for each version. It is also called before
        `restore`, for each version up to the snapshot's. It should therefore only select behaviour;
        change the state in `migrate`.
        """

    def migrate(self, version: int) -> None:
        """Convert the state from the previous version to this one, deterministically.

        Called after `upgrade`, at the same entry on every replica and exactly once per version. If
        the cluster skips versions, their migrations run in order. It is never called for a snapshot
        that has already been migrated.
        """

    def prepare_dry_run(self, version: int) -> Callable[[], None] | None:  # noqa: ARG002 - a default
        """Return a function that does a dry run of the migrations up to this version.

        `Server.upgrade` pauses commands and calls the function in the thread that applies them. The
        function must not modify the state. If it raises, the cluster stays at its current version.
        By default there is no dry run, and an error in `migrate` stops all servers.
        """
        return None

    def after_recovery(self, index: Index, stamp: int) -> None:
        """Adjust the state after the cluster has been recovered or restored from a backup.

        Later commands may have been lost even though clients received their results. `index` is
        higher than the index of any lost command, so continue counters from there to avoid reusing
        a version. `stamp` is the cluster time in milliseconds. This method is called on one server
        before it serves requests; the others receive the resulting state.
        """

    # The comparison of replicas.

    def state_digest(self) -> SnapshotData:
        """Return bytes that are equal on two replicas if and only if their states are equal.

        Override this to enable divergence detection. If equal states always have equal snapshots,
        `state_digest = snapshot` is enough.

        The bytes may be the state itself or a hash of it, whole or in chunks as from `snapshot`.
        They must not depend on a restart, or on whether a snapshot was restored. The longer this
        takes, the less often it is called.
        """
        return b""

    @property
    def has_digest(self) -> bool:
        """True if replicas are compared. Only state machine wrappers override this."""
        return getattr(self.state_digest, "__func__", None) is not StateMachine.state_digest

    @property
    def digest_format(self) -> bytes:
        """The name of the digest's encoding. Digests are compared only if their formats match.

        Change this class attribute in any release that encodes the state differently.
        """
        return b""


@runtime_checkable
class OnDisk(Protocol):
    """A mixin for a `StateMachine` that stores its state in its own files.

    Inherit from it so that Python reports missing methods. As with any protocol, implementing the
    four methods without inheriting also works.

    A restart applies only the entries that the state machine is missing, and the log is compacted
    without a snapshot. The state machine runs in a thread. It must store `entries.last` atomically
    with the changes of each `apply`. A crash may lose the runs after the last `sync`. `restore`
    must be atomic too; override `restore_chunks` if a snapshot does not fit in memory.
    """

    @abstractmethod
    def open(self, directory: Path | None) -> Index:
        """Open the state in this directory and return its applied index, or 0 if it is new.

        `directory` is None if the storage has no directory, as in tests. The state machine then
        starts empty and is treated like an ordinary one: it runs in the event loop, and `snapshot`
        is used instead of `export`.
        """

    @abstractmethod
    def sync(self, index: Index) -> None:
        """Store this index and make the whole state durable. An error stops the server.

        The exception is `DiskFull`, after which the server keeps running and retries later. Raise
        it only if a retry is safe.

        This method is also called after `migrate` and `after_recovery`. Commit their changes only
        here, together with the index, so that they do not run twice after a crash.
        """

    @abstractmethod
    def export(self) -> BinaryIO | Callable[[Path], None]:
        """Return the current state for `restore`, as a readable, seekable binary file.

        Other threads read the file while `apply` continues, and must not see later changes. The
        file is closed afterwards. Exports are needed only for backups and for servers that cannot
        catch up from the log.

        If the state has to be copied first, return a function that writes it to a new file. The
        copy needs free disk space and must finish within the backup client's timeout.
        """

    @abstractmethod
    def close(self) -> None:
        """Close the files. Called even if `open` or another method has failed."""


def check_usable(machine: object) -> None:
    """Raise `ConfigError` for mistakes that a type checker does not find."""
    if not isinstance(machine, StateMachine):
        raise ConfigError(
            f"{machine!r:.100} is not a quorum.lowlevel.StateMachine: use `open_replica` if its "
            "class has `@command` methods"
        )
    if not 1 <= machine.version <= VERSIONS_MAX:
        raise ConfigError(f"version is {machine.version}, must be from 1 to {VERSIONS_MAX}")
    if is_deferred(machine.snapshot) or is_deferred(machine.state_digest):
        raise ConfigError(
            "`snapshot` and `state_digest` must not `yield`, or they would include later commands: "
            "copy the state, and return an iterator over that copy"
        )


VERSION_ENTRY: ContextVar[tuple[Index, int]] = ContextVar("version_entry", default=(0, 0))
"""During `StateMachine.migrate`: the index and the cluster time of the entry that causes it."""


def switch_version(
    machine: StateMachine, current: int, version: int, index: Index, stamp: int = 0
) -> None:
    """Apply the version entry at `index`; raise `MachineTooOld` if the version is unsupported."""
    check_version(machine, version, index)
    for target in range(current + 1, version + 1):
        # As for commands, an empty context hides context variables, such as that of `decimal`.
        Context().run(machine.upgrade, target)
        context = Context()
        context.run(VERSION_ENTRY.set, (index, stamp))
        context.run(machine.migrate, target)


def resume_version(machine: StateMachine, version: int, index: Index) -> None:
    """Report each version up to the snapshot's (at `index`) to a state machine, before restoring.

    A migration in `upgrade` may fail here, because it meets a state that is about to be replaced.
    The snapshot already has its effect, so that does not stop the server.
    """
    check_version(machine, version, index)
    if version == 1:
        machine.upgrade(version)
    for target in range(2, version + 1):
        try:
            Context().run(machine.upgrade, target)
        except Exception as error:  # noqa: BLE001 - see above
            raise_if_local(error)
            log_event(
                WARNING,
                "upgrade_before_restore",
                "the state machine raised %(error)s in `upgrade(%(version)d)`, before its snapshot "
                "was restored. The server goes on with the snapshot: move changes of the state "
                "from `upgrade` to `migrate` (see quorum.lowlevel.StateMachine)",
                error=repr(error),
                version=target,
            )


def check_version(machine: StateMachine, version: int, index: Index) -> None:
    """Raise `MachineTooOld` if a state machine does not support the version at entry `index`."""
    if version > machine.version:
        raise MachineTooOld(
            f"from entry {index} on the cluster uses version {version} of the machine's commands, "
            f"the machine here understands version {machine.version}, so this server stops: "
            f"install the newer release, then restart it"
        )


TRACEBACK_CHARACTERS_MAX = 16_000
"""A longer traceback is truncated in the middle before it is sent to the caller."""


class ServerTraceback(Exception):
    """The `__cause__` of a `CommandFailed`: the traceback at the server, as text."""

    @classmethod
    def of(cls, error: BaseException) -> ServerTraceback:
        """Format an exception with its causes."""
        return cls.later(error)()

    @classmethod
    def later(cls, error: BaseException) -> Callable[[], ServerTraceback]:
        """Return a function that formats the exception without keeping it or its frames alive.

        They would form a cycle that refers to the whole state; see `quorumkit._collector`.
        """
        return partial(cls._format, TracebackException.from_exception(error, lookup_lines=False))

    @classmethod
    def _format(cls, summary: TracebackException) -> ServerTraceback:
        text = "".join(summary.format()).rstrip()
        half = TRACEBACK_CHARACTERS_MAX // 2
        if len(text) > TRACEBACK_CHARACTERS_MAX:
            text = f"{text[:half]}\n...\n{text[-half:]}"
        return cls("\n" + text.encode(errors="replace").decode())


@frozen
class Failed:
    """The result of a command that the state machine rejected; callers get `CommandFailed`."""

    reason: str
    details: bytes = field(default=b"", eq=False, repr=False)
    """The encoded exception from a replicated method; see `quorum._objects.failures`."""
    traceback: Callable[[], ServerTraceback] | None = field(default=None, eq=False, repr=False)
    """Formats the traceback for the caller.

    Paths and line numbers differ between servers, so sessions and snapshots never store it.
    """


@frozen
class SessionEnded(Failed):
    """The result of a request in an expired or closed session; callers get `SessionExpired`."""


@frozen
class WithoutResult:
    """A placeholder for the result of an applied command that cannot be cached or serialized."""

    reason: str


class Results(list[Any]):
    """The results of the calls that share an entry. The limits of `Sessions` hold for each one."""


_PLAIN_RESULTS = frozenset({bytes, int, type(None)})  # a look-up here is faster than `isinstance`


def result_or_raise(result: Any) -> Any:
    """Return the result of a command, or raise the error that it represents."""
    if type(result) in _PLAIN_RESULTS or not isinstance(result, (Failed, WithoutResult)):
        return result
    raise error_of(result)


def dry_run_failure(error: Exception, version: int, details: bytes = b"") -> CommandFailed:
    """Return the error of an upgrade whose dry run has raised this exception."""
    return CommandFailed(
        f"{type(error).__name__}: {error}; the migration to version {version} has changed "
        f"nothing: correct the data or the migration, then upgrade again",
        details=details,
    )


def error_of(result: Failed | WithoutResult) -> QuorumError:
    """Return the error that a result represents."""
    if isinstance(result, SessionEnded):
        return SessionExpired(result.reason)
    if isinstance(result, Failed):
        error = CommandFailed(result.reason, details=result.details)
        error.__cause__ = result.traceback() if result.traceback else None
        return error
    return AppliedWithoutResult(result.reason)


class CommandMachine(StateMachine):
    """A simpler but slightly slower state machine that applies one command at a time.

    An exception from `command` becomes a `Failed` result on every replica and does not stop the
    server. A command that raises must leave the state unchanged. Host-local errors, such as
    `MemoryError` or a full disk, do stop the server (see `quorum._machine.local_errors`). Raise
    `MachineFailed` for any other error that might not occur on every replica.
    """

    @abstractmethod
    def command(self, entry: Entry) -> Any:
        """Apply one command (`entry.payload`) and return its result."""

    def apply(self, entries: Entries) -> Sequence[Any]:
        """See `StateMachine.apply`."""
        return [self._apply_or_fail(entry) for entry in entries]

    def _apply_or_fail(self, entry: Entry) -> Any:
        try:
            return self.command(entry)
        except Exception as error:  # noqa: BLE001 - whatever a command raises is its result
            return Failed(describe(error), traceback=ServerTraceback.later(error))


def restore_bytes(machine: StateMachine, snapshot: bytes) -> None:
    """Restore a state machine as a server does, but from small chunks."""
    machine.restore_chunks(snapshot[at : at + 1000] for at in range(0, len(snapshot), 1000))()


def snapshot_bytes(machine: StateMachine) -> bytes:
    """Return the snapshot of a state machine in one piece."""
    data = machine.snapshot()
    return data if isinstance(data, bytes) else b"".join(data)
