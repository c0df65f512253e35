"""Logs where a server is stuck. To its peers and clients, that looks like a network fault."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from logging import WARNING
from threading import Event, Thread, get_ident
from traceback import format_stack
from typing import Any, Final, TypeVar

import trio

from quorum._log import log_event
from quorumkit._tasks.virtual_time import is_simulated

T = TypeVar("T")

CHECK_SECONDS: Final = 1.0
STUCK_CHECKS: Final = 10
"""The number of checks after which a call is reported. Unlike a clock, it ignores suspensions."""


class Watchdog:
    """A thread that watches one server's event loop, and the calls made through `run`."""

    def __init__(self) -> None:
        self._checks: dict[int, Iterator[int]] = {}
        """For each busy thread, counts the checks during its current call."""
        self.stopped: Event = Event()

    def start(self, server: str) -> None:
        """Watch the running event loop until `stopped` is set."""
        if is_simulated():
            return  # a thread would make runs in virtual time unrepeatable
        arguments = server, get_ident(), trio.lowlevel.current_trio_token()
        Thread(target=self._watch, args=arguments, name="quorum watchdog", daemon=True).start()

    def run(self, function: Callable[..., T], *args: Any) -> T:
        """Call a function in the current worker thread, and report it if it does not return."""
        self._checks[get_ident()] = count(1)
        try:
            return function(*args)
        finally:
            del self._checks[get_ident()]

    def _watch(self, server: str, loop_thread: int, token: trio.lowlevel.TrioToken) -> None:
        while not self.stopped.wait(CHECK_SECONDS):
            if loop_thread not in self._checks:
                self._checks[loop_thread] = count(1)
                with suppress(trio.RunFinishedError):
                    token.run_sync_soon(self._checks.pop, loop_thread)
            for thread, checks in self._checks.copy().items():
                if next(checks) == STUCK_CHECKS:
                    _log_stack(server, thread)


def _log_stack(server: str, thread: int) -> None:
    if frame := sys._current_frames().get(thread):  # noqa: SLF001 - a documented function
        text = (
            "%(server)s has been in one call for about %(seconds)d s. If it does not return, see "
            '"A server is stuck" in the runbook. Most recent call last:\n%(stack)s'
        )
        seconds = STUCK_CHECKS * CHECK_SECONDS
        stack = "".join(format_stack(frame)).rstrip()
        log_event(WARNING, "stuck", text, server=server, seconds=seconds, stack=stack)
