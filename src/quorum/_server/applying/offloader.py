"""Reads the whole state of a large machine outside the event loop, so that heartbeats continue.

Commands change such a state in place (see `is_large`), so it cannot be read while they run. A
forked child process has its own copy of the state, so commands can continue in the parent. Where
forking is disabled, unsafe, or could exceed a memory limit, a thread reads the state machine's
`quick_copy`. If there is none, it reads the original, and no command is applied until it is done.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from functools import partial
from logging import WARNING
from math import ceil

import trio

from quorum._log import log_event
from quorum._machine.child_process import ChildLost, can_fork, chunks_from_child, running_children
from quorum._machine.memory_limit import missing_bytes
from quorum._machine.state_machine import SnapshotData, StateMachine


class Offloader:
    """Chooses between a child process and a thread, for one server."""

    def __init__(self, *, fork: bool) -> None:
        self._fork = fork
        self._has_logged_memory_limit = False

    async def run(self, read: Callable[[], bytes]) -> SnapshotData:
        """Return the result of `read`, whole or in chunks. Apply nothing until this returns.

        The chunks raise `ChildLost` if the child process dies or hangs: call `stop_forking` then.
        """
        if self._may_fork():
            try:
                return chunks_from_child(read)
            except OSError as error:
                self.stop_forking(error)
        return await trio.to_thread.run_sync(read, abandon_on_cancel=True)

    async def read_machine(
        self, read: Callable[[StateMachine], bytes], machine: StateMachine
    ) -> SnapshotData:
        """Like `run`, but use the state machine's `quick_copy` rather than making commands wait."""
        if not self._may_fork() and (copy := machine.quick_copy()) is not None:
            return map(read, [copy])  # the thread that takes the chunks does the work
        return await self.run(partial(read, machine))

    async def collect(self, data: SnapshotData) -> bytes:
        """Wait for all chunks of `run`. Commands may continue. After `ChildLost`, begin again."""
        if isinstance(data, bytes):
            return data
        try:
            return await trio.to_thread.run_sync(b"".join, cancellable(data))
        except ChildLost as error:
            self.stop_forking(error)
            raise

    def stop_forking(self, error: Exception) -> None:
        """Use a thread from now on."""
        self._fork = False
        log_event(
            WARNING,
            "fork_failed",
            "the state could not be read in a forked process: %(error)s. Nothing is lost. Until "
            "its restart this server uses a thread instead, and commands wait meanwhile. To avoid "
            "the attempt, set `fork` to false in its `Config`",
            error=str(error),
        )

    def _may_fork(self) -> bool:
        if not (self._fork and can_fork()):
            return False
        # Earlier children count in full, because they may have only begun to grow.
        missing = missing_bytes(children=len(running_children) + 1)
        if missing and not self._has_logged_memory_limit:
            self._has_logged_memory_limit = True
            log_event(
                WARNING,
                "fork_skipped",
                "the memory limit leaves no room for a forked process. While that is so, this "
                "server reads its state in a thread, and commands may wait meanwhile. To avoid "
                "these pauses, raise the limit by at least %(missing_mib)d MiB",
                missing_mib=ceil(missing / 2**20),
            )
        return not missing


def cancellable(chunks: Iterable[bytes]) -> Iterable[bytes]:
    """Yield the chunks in a worker thread; raise `Cancelled` once the waiting task is cancelled."""
    try:
        for chunk in chunks:
            trio.from_thread.check_cancelled()
            yield chunk
    finally:
        # This ends a child process. The traceback would keep it until the next garbage collection.
        if isinstance(chunks, Generator):
            chunks.close()
