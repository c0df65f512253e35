"""The state machine interface that an application implements.

Given the same commands in the same order, every replica must reach the same state and give the same
results. So a state machine reads no clock, no source of randomness and no file. If it needs the
time or a unique number, it uses the timestamp (`Entries.stamps`) or the index of the command.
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
"""A state as bytes: whole, or in chunks (best of up to 1 MiB) that are made one by one."""

VERSIONS_MAX: Final = 10_000
"""The highest version that a machine may declare, since an upgrade passes through each one."""


class StateMachine(ABC):
    """The base class of state machines. It gets commands in runs (batches of consecutive entries).

    A subclass implements `apply`, `snapshot` and `restore`. Everything else has a default.
    """

    version: int = 1
    """The highest version of commands that the machine understands; it understands all before it.
    See `Server.upgrade` for rolling upgrades."""

    release: int = 0
    """A digest (64 bits) of the machine's types and migrations.

    Servers report it to their leader, which learns from that when all of them run the same release.
    An older release has a lower number.
    """

    in_thread: bool = False
    """Set this to True to give a slow machine a thread of its own, so that heartbeats continue.

    Then read it only through `Server.look`. While it lags by more than
    twice `Config.snapshot_bytes`, commands raise `Overloaded`.
    """

    @abstractmethod
    def apply(self, entries: Entries) -> Sequence[Any]:
        """Apply a run of commands, in order; return one result for each.

        A result that is a `Failed` is raised as `CommandFailed` to the caller that proposed the
        command. Raising from here means that the machine itself is broken: the server stops. Runs
        are split differently on different replicas, so a result may depend on the commands and
        their order only, never on where a run begins.
        """

    @abstractmethod
    def snapshot(self) -> SnapshotData:
        """Return the whole state, from which `restore` can rebuild an equal state machine.

        Nothing is applied until this returns, so it should be quick. A large state is returned as
        an iterator of chunks, which is consumed in a worker thread while `apply` and `restore`
        continue. It must not see their changes: give it copies, or references to immutable data
        (copy on write). So this method may return a generator, but cannot `yield` itself. Chunk
        boundaries do not matter. An error in the iterator or from here is logged: the server goes
        on, and its log grows until a snapshot succeeds.
        """

    @abstractmethod
    def restore(self, snapshot: bytes) -> None:
        """Replace the state by a snapshot that some replica took."""

    # Large and slow machines.

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """Build a new state from a snapshot, and return a function that installs it.

        Override this to restore a large snapshot incrementally; by default `restore` gets all of
        it. This is called in a worker thread, while readers look at the machine: it must not touch
        the present state. The returned function is called where commands are applied. Chunk
        boundaries may differ from those of `snapshot`.
        """
        return partial(self.restore, b"".join(chunks))

    def is_large(self) -> bool:
        """Return whether `snapshot` and `state_digest` would block the event loop for too long.

        They are then called in a forked child process, or in a thread while nothing is applied (see
        `Config.fork`). So they must only read memory, and change nothing.
        """
        return False

    def quick_copy(self) -> StateMachine | None:
        """Return a copy that later commands do not change, if that takes only milliseconds.

        Where a server cannot fork, a thread then reads this copy of a large state, and commands
        need not wait. It is only asked for a snapshot or a digest.
        """
        return None

    # Releases and recovery.

    def upgrade(self, version: int) -> None:
        """Switch to the behaviour of this version. A new state machine starts at version 1.

        Called at the same entry on every replica, once for each version. It is also called before
        `restore`, for each version up to that of the snapshot. So it should only select the rules:
        change the state in `migrate`.
        """

    def migrate(self, version: int) -> None:
        """Convert the state from the version before to this one, deterministically.

        Called after `upgrade`, at the same entry on every replica, and exactly once for each
        version: in order if versions are skipped, and never for a snapshot that has the change.
        """

    def rehearsal(self, version: int) -> Callable[[], None] | None:  # noqa: ARG002 - a default
        """Return a function that tries the migrations up to this version, and changes nothing.

        `Server.upgrade` calls that function where commands are applied, while they are paused. If
        it raises, the cluster stays at its version. By default there is no rehearsal, and an error
        in `migrate` stops all servers.
        """
        return None

    def after_recovery(self, index: Index, stamp: int) -> None:
        """Prepare the state for a cluster that was recovered, or restored from a backup.

        Commands that followed this state may be lost, although clients have their results. `index`
        exceeds the index of each of them: continue counters from there, so that no version is used
        twice. `stamp` is the cluster time in milliseconds. It is called on one server, before it
        serves requests; the others receive the resulting state.
        """

    # The comparison of replicas.

    def state_digest(self) -> SnapshotData:
        """Return bytes that are equal on two replicas exactly if their states are.

        Replicas are compared while they run if the class overrides this. If equal states always
        have equal snapshots, `state_digest = snapshot` is enough.

        The bytes may be the state itself or a hash of it, whole or in chunks as from `snapshot`.
        They must not depend on a restart, or on whether a snapshot was restored. The longer this
        takes, the less often it is called.
        """
        return b""

    @property
    def has_digest(self) -> bool:
        """True if replicas are compared. Only a wrapper of another machine overrides this."""
        return getattr(self.state_digest, "__func__", None) is not StateMachine.state_digest

    @property
    def digest_format(self) -> bytes:
        """The name of the digest's encoding: only digests of the same format are compared.

        A release that encodes the state in another way sets this class attribute to other bytes.
        """
        return b""


@runtime_checkable
class OnDisk(Protocol):
    """A second base class for a `StateMachine` that keeps its state in files of its own.

    Inherit from it, so that Python reports a missing method. A machine that has the four methods
    without inheriting counts too, as with any protocol.

    A restart applies only the entries that the machine lacks, and the log is compacted without a
    snapshot. The machine runs in a thread. It must store `entries.last` atomically with the changes
    of each `apply`. A crash may lose the runs after the last `sync`. `restore` must be atomic too;
    override `restore_chunks` if a snapshot does not fit into memory.
    """

    @abstractmethod
    def open(self, directory: Path | None) -> Index:
        """Open the state in this folder, and return the index that it has; 0 if it is new.

        With None the storage has no directory, as in tests. The machine then begins empty, and is
        used like an ordinary one: in the event loop, with `snapshot` in place of `export`.
        """

    @abstractmethod
    def sync(self, index: Index) -> None:
        """Store this index, and make the whole state durable. An error stops the server.

        Only after `DiskFull` it goes on, and calls this again later: raise it if that is safe.
        This is also called after `migrate` and `after_recovery`. Commit their changes only here,
        together with the index, so that they are not repeated after a crash.
        """

    @abstractmethod
    def export(self) -> BinaryIO | Callable[[Path], None]:
        """Return the present state for `restore`, as a file object that can `seek` and `read`.

        It is read in other threads while `apply` continues, must not see its changes, and is closed
        afterwards. This happens only for a backup, or for a server that the log cannot catch up.
        A machine that must first copy its state returns a function that writes it to a new file.
        That needs free space, and must end within the timeout of a client that takes a backup.
        """

    @abstractmethod
    def close(self) -> None:
        """Release the files. This is also called after `open` or any other method has failed."""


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
    machine: StateMachine, present: int, version: int, index: Index, stamp: int = 0
) -> None:
    """Apply the version entry at `index`; raise `MachineTooOld` if the version is unsupported."""
    check_version(machine, version, index)
    for each in range(present + 1, version + 1):
        # As for commands, an empty context hides context variables, such as that of `decimal`.
        Context().run(machine.upgrade, each)
        context = Context()
        context.run(VERSION_ENTRY.set, (index, stamp))
        context.run(machine.migrate, each)


def resume_version(machine: StateMachine, version: int, index: Index) -> None:
    """Tell a machine each version up to that of the snapshot at `index`, before it is restored.

    A migration in `upgrade` may fail here, because it meets a state that is about to be replaced.
    The snapshot already has its effect, so that does not stop the server.
    """
    check_version(machine, version, index)
    if version == 1:
        machine.upgrade(version)
    for each in range(2, version + 1):
        try:
            Context().run(machine.upgrade, each)
        except Exception as error:  # noqa: BLE001 - see above
            raise_if_local(error)
            log_event(
                WARNING,
                "upgrade_before_restore",
                "the state machine raised %(error)s in `upgrade(%(version)d)`, before its snapshot "
                "was restored. The server goes on with the snapshot: move changes of the state "
                "from `upgrade` to `migrate` (see quorum.lowlevel.StateMachine)",
                error=repr(error),
                version=each,
            )


def check_version(machine: StateMachine, version: int, index: Index) -> None:
    """Raise `MachineTooOld` if a machine does not support the version at entry `index`."""
    if version > machine.version:
        raise MachineTooOld(
            f"from entry {index} on the cluster uses version {version} of the machine's commands, "
            f"the machine here understands version {machine.version}, so this server stops: "
            f"install the newer release, then restart it"
        )


TRACEBACK_CHARACTERS_MAX = 16_000
"""Of a longer traceback, a caller gets the beginning and the end."""


class ServerTraceback(Exception):
    """The `__cause__` of a `CommandFailed`: the traceback at the server, as text."""

    @classmethod
    def of(cls, error: BaseException) -> ServerTraceback:
        """Format an exception with its causes."""
        return cls.later(error)()

    @classmethod
    def later(cls, error: BaseException) -> Callable[[], ServerTraceback]:
        """Return a function that formats it, and keeps neither the exception nor its frames.

        Those would form a cycle that refers to the whole state; see `quorumkit._collector`.
        """
        return partial(cls._format, TracebackException.from_exception(error, lookup_lines=False))

    @classmethod
    def _format(cls, summary: TracebackException) -> ServerTraceback:
        text, half = "".join(summary.format()).rstrip(), TRACEBACK_CHARACTERS_MAX // 2
        if len(text) > TRACEBACK_CHARACTERS_MAX:
            text = f"{text[:half]}\n...\n{text[-half:]}"
        return cls("\n" + text.encode(errors="replace").decode())


@frozen
class Failed:
    """The result of a command that the state machine rejected; callers get `CommandFailed`."""

    reason: str
    details: bytes = field(default=b"", eq=False, repr=False)
    """The exception of a replicated object's method; see `quorum._objects.failures`."""
    traceback: Callable[[], ServerTraceback] | None = field(default=None, eq=False, repr=False)
    """Formats the traceback for a caller. Paths and lines differ between servers, so sessions and
    snapshots never keep it."""


@frozen
class SessionEnded(Failed):
    """The result of a request in a session that has ended; callers get `SessionExpired`."""


@frozen
class WithoutResult:
    """A placeholder for the result of an applied command that cannot be cached or serialized."""

    reason: str


class Results(list[Any]):
    """The results of the calls that share an entry. The limits of `Sessions` hold for each one."""


_PLAIN_RESULTS = frozenset({bytes, int, type(None)})  # a look-up here is faster than `isinstance`


def succeeded(result: Any) -> Any:
    """Return the result of a command, or raise the error that it stands for."""
    if type(result) in _PLAIN_RESULTS or not isinstance(result, (Failed, WithoutResult)):
        return result
    raise error_of(result)


def error_of(result: Failed | WithoutResult) -> QuorumError:
    """Return the error that a result stands for."""
    if isinstance(result, SessionEnded):
        return SessionExpired(result.reason)
    if isinstance(result, Failed):
        error = CommandFailed(result.reason, details=result.details)
        error.__cause__ = result.traceback() if result.traceback else None
        return error
    return AppliedWithoutResult(result.reason)


class CommandMachine(StateMachine):
    """A state machine that applies one command at a time. It is simpler, but a little slower.

    An exception from `command` becomes a `Failed` result, the same on every replica, and does not
    stop the server; a command that raises must have changed nothing. An error of this computer,
    such as `MemoryError` or a full disk, does stop the server (see `quorum._machine.local_errors`).
    Raise `MachineFailed` for any other error that the other replicas may not have.
    """

    @abstractmethod
    def command(self, entry: Entry) -> Any:
        """Apply one command (`entry.payload`) and return its result."""

    def apply(self, entries: Entries) -> Sequence[Any]:
        """See `StateMachine.apply`."""
        return [self._attempt(entry) for entry in entries]

    def _attempt(self, entry: Entry) -> Any:
        try:
            return self.command(entry)
        except Exception as error:  # noqa: BLE001 - whatever a command raises is its result
            return Failed(describe(error), traceback=ServerTraceback.later(error))


def restore_bytes(machine: StateMachine, snapshot: bytes) -> None:
    """Restore a state machine as a server does, but from small chunks."""
    machine.restore_chunks(snapshot[at : at + 1000] for at in range(0, len(snapshot), 1000))()


def snapshot_bytes(machine: StateMachine) -> bytes:
    """Return the snapshot of a machine in one piece."""
    data = machine.snapshot()
    return data if isinstance(data, bytes) else b"".join(data)
