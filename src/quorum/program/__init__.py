"""Runs a server as a program, along with the application given after `--` on its command line.

The application starts once the server is ready, and receives signals as if it had been started
directly.

This is not a supervisor, and nothing is restarted: if either process exits, so does the other. The
application and its server therefore always start together and run the same release.

The package also has the other parts of such a program: `load_object` instantiates the class that a
command line names, and `serve_monitoring` serves health checks and metrics over HTTP.

This module is provisional, and may change in any release.
"""

from __future__ import annotations

import os
import shutil
import signal
from argparse import ArgumentParser
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, closing, suppress
from itertools import count
from logging import ERROR, INFO, WARNING
from typing import Final, cast

import trio

from quorum import health
from quorum._client.client import SERVERS_VARIABLE
from quorum._log import log_event
from quorum._server.server import Server, loop_of
from quorum._variables import PASSWORD_VARIABLE, TLS_VARIABLES
from quorum.errors import ConfigError, QuorumError
from quorum.net._private_port import open_private_port
from quorum.net._tcp import TcpLinks
from quorum.program._application import SIGNAL_STATUS, Application, BroadcastDetector
from quorum.program._loading import load_object
from quorum.program._monitoring import serve_monitoring
from quorum.settings import Settings
from quorumkit._durable_files import absolute_path
from quorumkit._frozen_process import dump_stacks_when_frozen
from quorumkit._net.addresses import WILDCARDS, Address, format_address, parse_address
from quorumkit._system import (
    RELOAD_SIGNALS,
    STOP_SIGNALS,
    SUSPEND_SIGNALS,
    forwardable_signals,
    signals_named,
    suspend,
)
from quorumkit._tasks.nursery import background_tasks
from quorumkit._tls.secret import FILE_VARIABLE, SECRET_VARIABLE

__all__ = ["add_application", "load_object", "run_program", "serve_monitoring"]

ENDING_SIGNALS: Final = (*STOP_SIGNALS, *RELOAD_SIGNALS, *signals_named("SIGQUIT", "SIGUSR2"))
"""The signals that stop a server with no running application. nodemon restarts with SIGUSR2."""

READY_POLL_SECONDS: Final = 0.05
POLLS_PER_REPORT: Final = 60
"""While the application waits, the log gives the reason every three seconds, if it has changed."""

SAVE_PAUSE_SECONDS_MIN: Final = 1.0
SAVE_PAUSE_FACTOR: Final = 4
"""While the application stops, snapshots are a second apart, or four times their own duration."""


def add_application(parser: ArgumentParser) -> None:
    """Add an `application` argument to the parser, for the application's command line."""
    text = "optional, after --: an application that starts and stops with the server"
    # With `nargs="*"`, Python 3.11 accepts no options between two positional arguments.
    argument = parser.add_argument("application", nargs="+", metavar="COMMAND", help=text)
    argument.required = False


async def run_program(
    opening: AbstractAsyncContextManager[Server],
    settings: Settings | None,
    http: Address | None,
    command: Sequence[str] | None,
) -> int:
    """Run a server until a signal arrives or its application exits; return the exit status.

    Args:
        opening: the context manager that runs the server. A stop signal during startup cancels it.
        settings: the server's settings, exported to the application as environment variables for
            `connect()`. With None, the application inherits `os.environ` as `opening` left it.
        http: the address for `/health/live`, `/health/ready` and `/metrics`, if any.
        command: the application and its arguments, if there is one.

    Raises:
        ConfigError: the application is not installed.

    """
    if command and not shutil.which(command[0]):
        raise ConfigError(f"{command[0]} is not a program: install it, or give its full path")
    broadcast_detector = BroadcastDetector()
    program = _Program(command or (), broadcast_detector)
    with (
        trio.open_signal_receiver(*program.caught) as signals,
        closing(broadcast_detector),
        dump_stacks_when_frozen(),
    ):
        async with background_tasks() as outer_tasks, AsyncExitStack() as after_server:
            outer_tasks.start_soon(program.handle, signals)
            with program.starting:
                async with opening as server, background_tasks() as tasks:
                    program.is_open = True
                    if http is not None:
                        await tasks.start(serve_monitoring, server, http)
                    if not command:
                        await program.stopping.wait()
                    elif await program.wait_until_ready(server):
                        variables = await _client_variables(server, settings, tasks)
                        await program.run_application(server, variables, after_server)
    return program.status


class _Program:
    """Decides what each signal means before, during and after the run of the application."""

    def __init__(self, command: Sequence[str], broadcast_detector: BroadcastDetector) -> None:
        self._command = command
        self._broadcast_detector = broadcast_detector
        wanted = forwardable_signals() if command else (*ENDING_SIGNALS, *signals_named("SIGUSR1"))
        self._ignored = {number for number in wanted if signal.getsignal(number) == signal.SIG_IGN}
        self.caught = set(wanted) - self._ignored.intersection(RELOAD_SIGNALS)  # as under `nohup`
        self.starting = trio.CancelScope()
        self.is_open = False
        self.stopping = trio.Event()
        self.status = 0
        self._application: Application | None = None

    async def handle(self, signals: AsyncIterator[int]) -> None:
        """Act on each signal, until cancelled."""
        async for number in signals:
            if self._application is not None:
                await self._forward(number, self._application)
            elif number in SUSPEND_SIGNALS:
                suspend(number)
            elif number in ENDING_SIGNALS:
                self.stopping.set()
                if not self.is_open:
                    self.starting.cancel()

    async def _forward(self, number: int, application: Application) -> None:
        if number in (*STOP_SIGNALS, *RELOAD_SIGNALS, *signals_named("SIGQUIT")):
            self.stopping.set()
        if number in RELOAD_SIGNALS:  # a reload would leave the server with the old release
            application.send(signal.SIGTERM)
        elif not (
            await self._broadcast_detector.has_received(number) and application.is_in_our_group()
        ):
            application.send(number)
        elif number in SUSPEND_SIGNALS:  # Ctrl-Z: the shell waits for us, not for the application
            suspend(number)

    async def wait_until_ready(self, server: Server) -> bool:
        """Wait for the server, however long it takes. Return False if a signal stops it first."""
        reported = ""
        for polls in count(1):
            if self.stopping.is_set() or not (reason := health.check(server.statistics()).why):
                break
            if polls % POLLS_PER_REPORT == 0 and reason != reported:
                text = (
                    "%(program)s starts when its server is ready, which it is not yet: %(reason)s"
                )
                log_event(
                    WARNING, "application_waits", text, program=self._command[0], reason=reason
                )
                reported = reason
            await trio.sleep(READY_POLL_SECONDS)
        return not self.stopping.is_set()

    async def run_application(
        self, server: Server, variables: Mapping[str, str], after_server: AsyncExitStack
    ) -> None:
        """Start the application, wait for its exit, and set `status`."""
        application = self._application = Application(self._command, variables, self._ignored)
        after_server.push_async_callback(application.stop)  # in case the server fails
        self._broadcast_detector.start(self.caught)
        async with background_tasks() as tasks:
            tasks.start_soon(self._save_while_stopping, server)
            if os.getpid() == 1:
                tasks.start_soon(application.reap_orphans)
            status = await application.wait()
        if self.stopping.is_set() and status - SIGNAL_STATUS in (*STOP_SIGNALS, *RELOAD_SIGNALS):
            status = 0
        text = "%(program)s has ended with the status %(status)d, so its server stops"
        level = ERROR if status else INFO
        log_event(level, "application_ended", text, program=application.name, status=status)
        self.status = status

    async def _save_while_stopping(self, server: Server) -> None:
        """Keep a current snapshot, because the manager may kill us before the application exits.

        Without it, the next release would have to replay the log with edited commands.
        """
        await self.stopping.wait()
        pause = SAVE_PAUSE_SECONDS_MIN
        while True:
            await trio.sleep(pause)
            started_at = trio.current_time()
            statistics = server.statistics()
            if statistics.applied > statistics.snapshot_index and not statistics.divergence:
                with suppress(QuorumError):  # the server logs why it cannot save
                    await server.take_snapshot()
            pause = max(
                SAVE_PAUSE_SECONDS_MIN, SAVE_PAUSE_FACTOR * (trio.current_time() - started_at)
            )


async def _client_variables(
    server: Server, settings: Settings | None, nursery: trio.Nursery
) -> dict[str, str]:
    """Return the environment in which `connect()` reaches this server; open a port if necessary."""
    if settings is None:
        return dict(os.environ)
    links = cast("TcpLinks", loop_of(server).links)
    variables = {k: v for k, v in os.environ.items() if k not in (SECRET_VARIABLE, FILE_VARIABLE)}
    if settings.bind is None:
        (host, port), variables[PASSWORD_VARIABLE] = await open_private_port(links.clients, nursery)
    else:
        host, port = parse_address(links.address)
    if host in WILDCARDS:
        host = "127.0.0.1"  # `::` includes IPv4
    variables[SERVERS_VARIABLE] = f"{server.name}={format_address((host, port))}"
    if settings.secret is not None:
        variables[SECRET_VARIABLE] = settings.secret
    elif settings.secret_file is not None:
        variables[FILE_VARIABLE] = str(absolute_path(settings.secret_file))
    elif (tls := settings.tls) is not None:
        for name, variable in TLS_VARIABLES.items():
            variables[variable] = str(absolute_path(getattr(tls, name)))
    return variables
