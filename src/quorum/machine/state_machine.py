"""The state machine interface that an application implements.

Given the same commands in the same order every replica must reach the same state and give the same
results, so a machine reads no clock, no random source and no file: the time it may use is in the
run (`Entries.stamps`), and so is each command's index.
"""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextvars import Context
from functools import partial
from logging import WARNING
from pathlib import Path
from typing import Any, Final, Protocol, TypeAlias, cast, runtime_checkable

from attrs import field

from quorum.core.messages import Entries, Entry, Index
from quorum.core.values import frozen
from quorum.errors import (
    AppliedWithoutResult,
    CommandFailed,
    ConfigError,
    MachineTooOld,
    SessionExpired,
)
from quorum.log import log_event
from quorum.machine.local_errors import describe, raise_if_local

SnapshotData: TypeAlias = bytes | Iterable[bytes]
"""A state as bytes: whole, or in chunks (best of up to 1 MiB) that are made one by one."""

VERSIONS_MAX: Final = 10_000
"""The highest version that a machine may declare, since an upgrade passes through each one."""


class StateMachine(Protocol):
    """A replicated state machine that applies commands in runs (batches of consecutive entries)."""

    def apply(self, entries: Entries) -> Sequence[Any]:
        """Apply a run of commands, in order; return one result for each.

        A result that is a `Failed` is raised as `CommandFailed` to the caller that proposed the
        command. Raising from here means that the machine itself is broken: the server stops. Runs
        are split differently on different replicas, so a result may depend on the commands and
        their order only, never on where a run begins.
        """
        ...

    def snapshot(self) -> SnapshotData:
        """Return the whole state, from which `restore` can rebuild an equal state machine.

        Nothing is applied until this returns, so it should be quick. A large state is returned as
        an iterator of chunks, a generator for instance, which is consumed in a worker thread while
        `apply` and `restore` continue. It must not see their changes: let it hold copies, or
        references to immutable data (copy on write). Chunk boundaries do not matter. An error in it
        stops the server, as one from here does.
        """
        ...

    def restore(self, snapshot: bytes) -> None:
        """Replace the state by a snapshot that some replica took."""
        ...


@runtime_checkable
class RestoresInChunks(Protocol):
    """An optional interface of a `StateMachine` that restores large snapshots incrementally."""

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """Build a new state from a snapshot, and return a function that installs it.

        This is called instead of `restore`, in a worker thread, while readers look at the machine:
        it must not touch the present state. The returned function is called in the server's own
        thread. Chunk boundaries may differ from those of `snapshot`.
        """
        ...


@runtime_checkable
class Versioned(Protocol):
    """An optional interface of a `StateMachine` whose commands change between releases.

    A machine without it is at version 1. See `Server.upgrade` for rolling upgrades.
    """

    @property
    def version(self) -> int:
        """The highest version of commands that it understands; it understands all before it."""
        ...

    def upgrade(self, version: int) -> None:
        """Switch to the behaviour of this version. A new state machine starts at version 1.

        Called at the same entry on every replica, once for each version. It is also called before
        `restore`, for each version up to that of the snapshot. So it should only select the rules:
        change the state in `Migrates.migrate`.
        """
        ...


@runtime_checkable
class Migrates(Protocol):
    """An optional interface of a `Versioned` machine whose state changes at an upgrade."""

    def migrate(self, version: int) -> None:
        """Convert the state from the version before to this one, deterministically.

        Called after `upgrade`, at the same entry on every replica, and exactly once for each
        version: in order if versions are skipped, and never for a snapshot that has the change.
        """
        ...


@runtime_checkable
class NoticesRecovery(Protocol):
    """An optional interface of a `StateMachine` that hands out numbers, or promises to clients."""

    def after_recovery(self, index: Index, stamp: int) -> None:
        """Prepare the state for a cluster that was recovered, or restored from a backup.

        Commands that followed this state may be lost, although clients have their results. `index`
        exceeds the index of each of them: continue counters from there, so that no version is used
        twice. `stamp` is the cluster time in milliseconds. It is called on one server, before it
        serves requests; the others receive the resulting state.
        """
        ...


class Comparable(Protocol):
    """An optional interface of a `StateMachine` whose replicas are compared while they run.

    If equal states always have equal snapshots, `state_digest = snapshot` is enough. A release that
    encodes the state in another way sets the attribute `digest_format` to other bytes: only digests
    of the same format are compared.
    """

    def state_digest(self) -> SnapshotData:
        """Return bytes that are equal on two replicas exactly if their states are.

        They may be the state itself or a hash of it, whole or in chunks as from `snapshot`. They
        must not depend on a restart, or on whether a snapshot was restored. The longer this takes,
        the less often it is called.
        """
        ...


class LargeState(Protocol):
    """An optional interface of a `StateMachine` that cannot make its snapshot quickly."""

    def is_large(self) -> bool:
        """Return whether `snapshot` and `state_digest` would block the event loop for too long.

        They are then called in a forked child process, or in a thread while nothing is applied (see
        `Config.fork`). So they must only read memory, and change nothing.
        """
        ...


class InThread(Protocol):
    """An optional interface of a `StateMachine`, or of a replicated object, that may be slow.

    All its methods are then called in one thread of its own, so that heartbeats continue. Read it
    only through `Server.look`. While it is more than `Config.unapplied_bytes_max` behind, commands
    raise `Overloaded`.

    A machine may also have the attribute `reads_concurrently = True`, so that `Server.look` uses
    other threads and waits for no command. And it may have a method `interrupt()`, which the event
    loop calls when the server stops, to end the call under way.
    """

    in_thread: bool
    """Set this class attribute to True."""


@runtime_checkable
class OnDisk(Protocol):
    """An optional interface of a `StateMachine` that keeps its state in files of its own.

    A restart applies only the entries that it lacks, and the log is compacted without a snapshot.
    It runs `InThread`. It must store `entries.last` atomically with the changes of each `apply`. A
    crash may lose the newest runs, up to the last `sync`. `restore` must be atomic too; implement
    `RestoresInChunks` if a snapshot does not fit into memory.
    """

    def open(self, directory: Path | None) -> Index:
        """Open the state in this folder, and return the index that it has; 0 if it is new.

        With None the storage has no directory, as in tests. The machine then begins empty, and is
        used like an ordinary one: in the event loop, with `snapshot` in place of `export`.
        """
        ...

    def sync(self, index: Index) -> None:
        """Store this index, and make the whole state durable. An error stops the server.

        It also follows `migrate` and `after_recovery`. Commit their changes only here, together
        with the index, so that a crash does not repeat them.
        """
        ...

    def export(self) -> Callable[[Path], None]:
        """Return a function that writes the present state to a new file, for `restore`.

        That function is called in another thread while `apply` continues, and must not see its
        changes. This happens only for a backup, or for a server that the log cannot catch up.
        """
        ...

    def close(self) -> None:
        """Release the files. This is also called after `open` or any other method has failed."""
        ...


def is_in_thread(machine: object) -> bool:
    """Return whether a machine asks to run `InThread`."""
    return getattr(machine, "in_thread", False) is True


def as_comparable(machine: StateMachine) -> Comparable | None:
    """Return the machine if it is `Comparable`."""
    return cast("Comparable", machine) if getattr(machine, "state_digest", None) else None


def is_large(machine: object) -> bool:
    """Return whether a machine has a `LargeState` at the moment."""
    method = getattr(machine, "is_large", None)
    return callable(method) and bool(method())


def check_methods(machine: StateMachine) -> None:
    """Raise `ConfigError` if a method of `StateMachine` is missing or async."""
    if isinstance(machine, type):
        raise ConfigError(f"the machine is the class {machine.__name__}: give an object of it")
    for name in ("apply", "snapshot", "restore", "command"):
        method = getattr(machine, name, None)
        if inspect.iscoroutinefunction(method):
            raise ConfigError(
                f"{type(machine).__name__}.{name} is async, but a machine cannot wait: do the "
                "slow work first, then propose a command with its result"
            )
        if method is None and name != "command":
            raise ConfigError(f"{type(machine).__name__} has no `{name}`: see quorum.StateMachine")


def machine_version(machine: StateMachine) -> int:
    """Return the highest version of commands that a machine understands."""
    return machine.version if isinstance(machine, Versioned) else 1


def upgrade_machine(machine: StateMachine, version: int) -> None:
    """Switch a state machine to a version, if it is `Versioned`."""
    if isinstance(machine, Versioned):
        machine.upgrade(version)


def tell_recovery(machine: StateMachine, index: Index, stamp: int) -> None:
    """Call `NoticesRecovery.after_recovery`, if the state machine has it."""
    if isinstance(machine, NoticesRecovery):
        Context().run(machine.after_recovery, index, stamp)  # as for commands


def migrate_machine(machine: StateMachine, version: int) -> None:
    """Convert the state of a machine to a version, if it `Migrates`."""
    if isinstance(machine, Migrates):
        machine.migrate(version)


def switch_version(machine: StateMachine, present: int, version: int, index: Index) -> None:
    """Apply the version entry at `index`; raise `MachineTooOld` if the version is unsupported."""
    check_version(machine, version, index)
    for each in range(present + 1, version + 1):
        # As for commands, an empty context hides context variables, such as that of `decimal`.
        Context().run(upgrade_machine, machine, each)
        Context().run(migrate_machine, machine, each)


def resume_version(machine: StateMachine, version: int, index: Index) -> None:
    """Tell a machine each version up to that of the snapshot at `index`, before it is restored.

    A migration in `upgrade` may fail here, because it meets a state that is about to be replaced.
    The snapshot already has its effect, so that does not stop the server.
    """
    check_version(machine, version, index)
    if version == 1:
        upgrade_machine(machine, version)
    for each in range(2, version + 1):
        try:
            Context().run(upgrade_machine, machine, each)
        except Exception as error:  # noqa: BLE001 - see above
            raise_if_local(error)
            log_event(
                WARNING,
                "upgrade_before_restore",
                "the state machine raised %(error)s in `upgrade(%(version)d)`, before its snapshot "
                "was restored. The server goes on with the snapshot: move changes of the state "
                "from `upgrade` to `migrate` (see quorum.Migrates)",
                error=repr(error),
                version=each,
            )


def check_version(machine: StateMachine, version: int, index: Index) -> None:
    """Raise `MachineTooOld` if a machine does not support the version at entry `index`."""
    understood = machine_version(machine)
    if understood > VERSIONS_MAX:
        raise ConfigError(
            f"the machine's version is {understood}, must be at most {VERSIONS_MAX}: number the "
            "versions 1, 2, 3 and so on"
        )
    if version > understood:
        raise MachineTooOld(
            f"from entry {index} on the cluster uses version {version} of the machine's commands, "
            f"the machine here understands version {understood}: this server stops, nothing was "
            "applied with the wrong version; install the newer release, then restart it"
        )


@frozen
class Failed:
    """The result of a command that the state machine rejected; callers get `CommandFailed`."""

    reason: str
    details: bytes = field(default=b"", eq=False, repr=False)
    """The exception of a replicated object's method; see `quorum.objects.failures`."""


@frozen
class SessionEnded(Failed):
    """The result of a request in a session that has ended; callers get `SessionExpired`."""


@frozen
class WithoutResult:
    """A placeholder for the result of an applied command that cannot be cached or serialized."""

    reason: str


_PLAIN_RESULTS = frozenset({bytes, int, type(None)})  # found faster than `isinstance` fails


def succeeded(result: Any) -> Any:
    """Return the result of a command, or raise the error that it stands for."""
    if type(result) in _PLAIN_RESULTS or not isinstance(result, (Failed, WithoutResult)):
        return result
    if isinstance(result, SessionEnded):
        raise SessionExpired(result.reason)
    if isinstance(result, Failed):
        raise CommandFailed(result.reason, details=result.details)
    raise AppliedWithoutResult(result.reason)


class CommandMachine(ABC):
    """A state machine that applies one command at a time. It is simpler, but a little slower.

    An exception from `command` becomes a `Failed` result, the same on every replica, and does not
    stop the server; a command that raises must have changed nothing. An error of this computer,
    such as `MemoryError` or a full disk, does stop the server (see `quorum.machine.local_errors`).
    Raise `MachineFailed` for any other error that the other replicas may not have.
    """

    @abstractmethod
    def command(self, entry: Entry) -> Any:
        """Apply one command (`entry.payload`) and return its result."""

    @abstractmethod
    def snapshot(self) -> SnapshotData:
        """See `StateMachine.snapshot`."""

    @abstractmethod
    def restore(self, snapshot: bytes) -> None:
        """See `StateMachine.restore`."""

    def apply(self, entries: Entries) -> Sequence[Any]:
        """See `StateMachine.apply`."""
        return [self._attempt(entry) for entry in entries]

    def _attempt(self, entry: Entry) -> Any:
        try:
            return self.command(entry)
        except Exception as error:  # noqa: BLE001 - whatever a command raises is its result
            return Failed(describe(error))


def prepare_restore(machine: StateMachine, chunks: Iterator[bytes]) -> Callable[[], None]:
    """Do what `RestoresInChunks.restore_chunks` does, for any state machine."""
    if isinstance(machine, RestoresInChunks):
        return machine.restore_chunks(chunks)
    return partial(machine.restore, b"".join(chunks))


def restore_bytes(machine: StateMachine, snapshot: bytes) -> None:
    """Restore a state machine, with `restore_chunks` if it has that method."""
    if isinstance(machine, RestoresInChunks):
        pieces = (snapshot[at : at + 1000] for at in range(0, len(snapshot), 1000))
        machine.restore_chunks(pieces)()
    else:
        machine.restore(snapshot)


def snapshot_bytes(machine: StateMachine) -> bytes:
    """Return the snapshot of a machine in one piece."""
    data = machine.snapshot()
    return data if isinstance(data, bytes) else b"".join(data)
