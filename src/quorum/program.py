"""A server as a program, with the application that follows `--` on its command line.

This is no supervisor. Nothing is restarted: if either of the two ends, so does the other. So the
application and its server always come from the same start, and thus from the same release.
"""

from __future__ import annotations

import os
import shutil
import signal
from argparse import ArgumentParser
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from logging import ERROR, INFO
from subprocess import Popen
from typing import Final, cast

import trio

from quorum._log import log_event
from quorum._remote.client import SERVERS_VARIABLE, TLS_VARIABLES
from quorum._trio.server import Server, loop_of
from quorum.errors import ConfigError
from quorum.monitoring import serve_monitoring
from quorum.net._tcp import TcpLinks
from quorum.settings import Settings
from quorumkit._addresses import WILDCARDS, Address, format_address, parse_address
from quorumkit._durable_files import fixed_path
from quorumkit._nursery import background_tasks
from quorumkit._secret import FILE_VARIABLE, VARIABLE
from quorumkit._system import RELOAD_SIGNALS, STOP_SIGNALS, end_with_parent

__all__ = ["add_application", "run_program"]

STOP_SECONDS_MAX: Final = 45.0
"""The application is killed so long after SIGTERM. gunicorn needs 30 s, and systemd allows 90."""

SIGNAL_STATUS: Final = 128
"""As in a shell, a process that a signal has ended has this status plus the signal's number."""


def add_application(parser: ArgumentParser) -> None:
    """Declare the application's command, as `application`."""
    text = "optional, after --: an application that starts and ends with the server"
    # With `nargs="*"`, Python 3.11 accepts no options between two positional arguments.
    argument = parser.add_argument("application", nargs="+", metavar="COMMAND", help=text)
    argument.required = False


async def run_program(
    opening: AbstractAsyncContextManager[Server],
    settings: Settings,
    http: Address | None,
    command: Sequence[str] | None,
) -> int:
    """Run a server until a signal or the application's end, and return the exit status."""
    if command and not shutil.which(command[0]):
        raise ConfigError(f"{command[0]} is not a program: install it, or give its full path")
    # Nothing can be reloaded, so SIGHUP is a clean stop too, except under `nohup`.
    hangup = [each for each in RELOAD_SIGNALS if signal.getsignal(each) != signal.SIG_IGN]
    with trio.open_signal_receiver(*STOP_SIGNALS, *hangup) as signals:
        async with AsyncExitStack() as after_server, opening as server, background_tasks() as tasks:
            if http is not None:
                await tasks.start(serve_monitoring, server, http)
            if not command:
                await anext(signals)
                return 0
            application = _Application(command, _variables(server, settings))
            after_server.push_async_callback(application.stop)  # in case the server fails
            if os.getpid() == 1:
                tasks.start_soon(application.reap_orphans)
            status = await application.run_until(signals)
    return status


class _Application:
    """The child process. It stays in our process group, so that it can use the terminal."""

    def __init__(self, command: Sequence[str], variables: dict[str, str]) -> None:
        self._name, self._was_stopped = command[0], False
        self._process = Popen(command, env=variables, preexec_fn=end_with_parent())  # noqa: S603, PLW1509 - the user's command; the function takes no lock

    async def run_until(self, signals: AsyncIterator[int]) -> int:
        """Wait for the end, which a signal brings about. Return the exit status."""

        async def stop_at_signal() -> None:
            await anext(signals)
            await self.stop()

        async with background_tasks() as tasks:
            tasks.start_soon(stop_at_signal)
            status = await self._wait()
        if self._was_stopped and status - SIGNAL_STATUS in (*STOP_SIGNALS, *RELOAD_SIGNALS):
            status = 0
        text = "%(program)s has ended with the status %(status)d, so its server stops"
        level = ERROR if status else INFO
        log_event(level, "application_ended", text, program=self._name, status=status)
        return status

    async def stop(self) -> None:
        """End the process if it still runs, also if the caller is cancelled."""
        self._was_stopped = True
        self._process.terminate()
        with trio.move_on_after(STOP_SECONDS_MAX, shield=True):
            await self._wait()
            return
        text = "%(program)s is killed, as it has not ended at SIGTERM. uWSGI needs --die-on-term"
        log_event(ERROR, "application_killed", text, program=self._name)
        self._process.kill()

    async def reap_orphans(self) -> None:
        """Collect ended processes that have lost their parents, which is the duty of process 1."""
        with trio.open_signal_receiver(signal.SIGCHLD) as signals:
            while True:
                self._reap_ended_orphans()
                await anext(signals)

    def _reap_ended_orphans(self) -> None:
        with suppress(ChildProcessError):  # another thread has collected its own child
            while ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                if ended.si_pid == self._process.pid:
                    return  # `_wait` needs that status
                os.waitpid(ended.si_pid, 0)

    async def _wait(self) -> int:
        code = await trio.to_thread.run_sync(self._process.wait, abandon_on_cancel=True)
        return code if code >= 0 else SIGNAL_STATUS - code


def _variables(server: Server, settings: Settings) -> dict[str, str]:
    """Return the environment in which `connect()` reaches this server."""
    host, port = parse_address(cast("TcpLinks", loop_of(server).links).address)
    if host in WILDCARDS:
        host = "127.0.0.1"  # `::` includes IPv4
    variables = {k: v for k, v in os.environ.items() if k not in (VARIABLE, FILE_VARIABLE)}
    variables[SERVERS_VARIABLE] = f"{server.id}={format_address((host, port))}"
    if settings.secret is not None:
        variables[VARIABLE] = settings.secret
    elif settings.secret_file is not None:
        variables[FILE_VARIABLE] = str(fixed_path(settings.secret_file))
    elif (tls := settings.tls) is not None:
        files = (str(fixed_path(file)) for file in (tls.certificate, tls.key, tls.authority))
        variables.update(zip(TLS_VARIABLES, files, strict=True))
    return variables
