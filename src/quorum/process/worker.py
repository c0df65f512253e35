"""A worker's side: it attaches itself to the machine's server, and starts one if there is none."""

from __future__ import annotations

import logging
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import Future
from contextlib import suppress
from logging import ERROR, WARNING
from threading import Lock, Thread
from typing import Final

import trio

from quorum.errors import ConfigError
from quorum.log import log_event
from quorum.process.link import GOODBYE, RUNNING, Link, dial, listen
from quorum.process.plan import NoProcess, OpenServer, Plan
from quorum.settings import Settings
from quorum.storage.disk import RealDisk
from quorum.trio.clean_stop import SAVE_SECONDS_MAX
from quorumkit.system import FileLock, lock_file

LOCK_FILE: Final = "workers.lock"

STANDBY_SECONDS: Final = 0.25
"""Seconds between a worker's attempts to get the lock, which is free once its holder has ended."""

ATTACH_SECONDS: Final = 5.0
"""A worker that can also use other machines waits so long for a server that another one starts."""

STOP_SECONDS_MAX: Final = 2 * SAVE_SECONDS_MAX
"""The last worker waits so long for the end of the server."""

_MARKER: Final = "QUORUMKIT_IN_SERVER_PROCESS"
"""This variable keeps the server's process from starting a further one, whatever it runs."""

_FORK_LOCK: Final = Lock()
"""Delays a fork while a server is launched. The child would keep the lock file for ever."""

if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_FORK_LOCK.acquire,
        after_in_parent=_FORK_LOCK.release,
        after_in_child=_FORK_LOCK.release,
    )


class Worker:
    """Keeps a server running on this machine.

    Args:
        settings: those of the server.
        plan: the plan for its process, or the reason why there can be none.
        fallback: opens the server within this worker. Without it, `run` raises `NoProcess`.

    """

    def __init__(
        self, settings: Settings, plan: Plan | NoProcess, fallback: OpenServer | None = None
    ) -> None:
        if _MARKER in os.environ:
            raise ConfigError(
                "the server's process has imported a module that starts a server: move the "
                "replicated class to a module that does not import the application"
            )
        self._name, self._directory = settings.name, settings.directory.absolute()
        self._plan, self._fallback = plan, fallback
        self.may_begin = trio.Event()
        """Set when the server runs, so a mistake in its settings is raised before. A worker with a
        fallback does not wait long for the server of another worker."""

    async def run(self) -> None:
        """Run until cancelled. Raise the server's error if it fails, or cannot start."""
        await trio.to_thread.run_sync(RealDisk().make_directory, self._directory)
        try:
            if isinstance(self._plan, NoProcess):
                raise self._plan
            while True:
                await self._use_process(self._plan)
                await trio.sleep(STANDBY_SECONDS)
        except NoProcess as error:
            if self._fallback is None:
                raise
            reason = str(error)
        await self._serve_here(self._fallback, reason)

    async def _use_process(self, plan: Plan) -> None:
        """Start the server's process or attach to it, and return when it has ended."""
        with _FORK_LOCK:
            lock = self._try_lock()
            link, status = _launch(plan, lock) if lock else (dial(plan.directory), None)
        if link is None:  # the server runs within another worker
            self._begin_without_server()
            return
        async with link.stream:
            await link.send(plan if status else plan.fingerprint)
            if status is None:
                with trio.move_on_after(ATTACH_SECONDS):
                    await trio.lowlevel.wait_readable(link.stream.socket)
                self._begin_without_server()
            last_message = await self._stay(link)
        if last_message == GOODBYE:
            return
        if status is not None:
            code = await trio.to_thread.run_sync(status.result, abandon_on_cancel=True)
            if last_message is None and (code > 0 or not self.may_begin.is_set()):
                raise NoProcess(f"its process has ended during the start ({_describe_exit(code)})")
            self._report_end(_describe_exit(code))
        elif last_message == RUNNING:
            self._report_end(_describe_exit(0))

    async def _stay(self, link: Link) -> object:
        """Like `_listen`. If cancelled, leave, and wait until the server has answered that."""
        try:
            return await self._listen(link)
        except trio.Cancelled:
            with trio.move_on_after(STOP_SECONDS_MAX) as leaving:
                leaving.shield = True
                with suppress(trio.BrokenResourceError):
                    await link.stream.send_eof()
                if await self._listen(link) != GOODBYE:
                    self._report_end("while this worker was leaving")
            raise

    async def _listen(self, link: Link) -> object:
        """Handle messages until the link ends. Return the last one that was no log record."""
        last_message = None
        while (message := await link.receive()) is not None:
            if isinstance(message, Exception):
                if self.may_begin.is_set() and not isinstance(message, NoProcess):
                    # A program with threads gets the error only at the end of its block.
                    text = "%(server)s has failed, and its process has ended: %(reason)s"
                    log_event(ERROR, "process_ended", text, server=self._name, reason=str(message))
                raise message
            if isinstance(message, dict):
                record = logging.makeLogRecord(message)
                if (logger := logging.getLogger(record.name)).isEnabledFor(record.levelno):
                    logger.handle(record)
            elif (last_message := message) == RUNNING:
                self.may_begin.set()
        return last_message

    def _report_end(self, reason: str) -> None:
        text = (
            "%(server)s has lost its process (%(reason)s). Nothing acknowledged is lost, and the "
            "next worker that needs it starts it again. If nobody has killed it, look at standard "
            "error, and check whether the machine has run out of memory"
        )
        log_event(ERROR, "process_ended", text, server=self._name, reason=reason)

    async def _serve_here(self, open_server: OpenServer, reason: str) -> None:
        while (lock := self._try_lock()) is None:
            self._begin_without_server()
            await trio.sleep(STANDBY_SECONDS)
        with lock:
            async with open_server():
                text = (
                    "%(server)s runs in a thread of this worker, whose computing can slow the "
                    "whole cluster. It has no process of its own, because %(reason)s"
                )
                log_event(WARNING, "server_in_worker", text, server=self._name, reason=reason)
                self.may_begin.set()
                await trio.sleep_forever()

    def _begin_without_server(self) -> None:
        if self._fallback is not None:
            self.may_begin.set()

    def _try_lock(self) -> FileLock | None:
        try:
            return lock_file(self._directory / LOCK_FILE)
        except BlockingIOError:
            return None


def _launch(plan: Plan, lock: FileLock) -> tuple[Link, Future[int]]:
    """Start the process, and give the lock away to it. Return the link and the exit status."""
    ours, theirs = socket.socketpair()
    with lock, ours, theirs, socket.socket(socket.AF_UNIX) as listener:
        try:
            listen(listener, plan.directory)
            process = _start_python(plan, (theirs.fileno(), listener.fileno(), lock.descriptor))
        except OSError as error:
            raise NoProcess(f"the system has refused one: {error}") from error
        status: Future[int] = Future()
        # The process may outlive this event loop, so a thread collects its status.
        Thread(target=lambda: status.set_result(process.wait()), daemon=True).start()
        return Link(ours.dup()), status


def _start_python(plan: Plan, descriptors: tuple[int, int, int]) -> subprocess.Popen[bytes]:
    """Start the process with blocked signals.

    A terminal and systemd signal all processes of a service at once, but the workers need their
    server until they have finished.
    """
    program = "import sys; sys.path[:] = sys.argv[1:]; del sys.argv[1:]; "
    program += f"from quorum.process.server import main; main{descriptors}"
    options = ["-u", f"-Xutf8={sys.flags.utf8_mode}"]
    options += ["-O"] * sys.flags.optimize + ["-B"] * sys.dont_write_bytecode
    names = "SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2"
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.Signals[name] for name in names])
    try:
        return subprocess.Popen(  # noqa: S603 - our own program
            [sys.executable, *options, "-c", program, *map(str, sys.path)],
            stdin=subprocess.DEVNULL,
            pass_fds=descriptors,
            cwd=plan.working_directory,
            env=os.environ | {_MARKER: "1"},
        )
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _describe_exit(code: int) -> str:
    """Put an exit status into words. It is 0 if somebody else has collected it, like gunicorn."""
    if code == 0:
        return "the cause is unknown here"
    return f"signal {-code}" if code < 0 else f"exit status {code}"
