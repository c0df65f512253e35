"""All jobs of one replica or client share a name, the agreed time, and a single watch.

The cost of waiting is therefore independent of the number of jobs.
"""

from __future__ import annotations

import os
import socket
import time
import uuid
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from logging import WARNING
from math import inf
from pathlib import Path
from typing import Any, Final

import trio

from quorum import Client, Indeterminate, QuorumError, Unavailable
from quorum._log import log_event
from quorum.batteries._lock import RETRY_SECONDS
from quorum.batteries._scheduling.clock_vote import PERIODIC_VOTE_SECONDS, VOTE_SECONDS
from quorum.batteries._scheduling.schedules import Schedules
from quorumkit._tasks.nursery import background_tasks

EARLIEST: Final = datetime(2026, 1, 1, tzinfo=UTC)
"""A clock that is before the year of this library's release cannot be right."""

CHECK_IN_SECONDS: Final = 3600.0
"""The interval at which idle workers compare their clocks, and so show that they are alive.

It is long because each comparison writes to the disks of all servers.
"""

POLL_SECONDS: Final = 1.0
"""The interval at which a worker checks whether its clock was set. That needs no request."""

JUMP_SECONDS: Final = 0.5
"""A clock that has moved by more than this against trio's clock was set."""


class Worker:
    """One process, as `Schedules` knows it."""

    def __init__(self, schedules: Any) -> None:
        self.schedules = schedules
        machine = socket.gethostname() if isinstance(schedules, Client) else schedules.server.name
        self.process_name = f"{machine}/{os.getpid()}"
        """The process's display name."""
        self.id = f"{machine}-{_machine_id()}/{uuid.uuid4().hex[:12]}"
        """A name that also differs between clones, whose host names and process IDs are equal."""
        self._vote_number = 0
        self._revisions: dict[str, tuple[int, bool]] = {}
        self._changes: dict[str, trio.Event] = {}
        self._clock_correction = 0.0
        """The agreed time minus this machine's clock, in seconds."""
        self._clock_base = 0.0
        """This machine's clock minus trio's, when it was last set."""
        self._next_check_in = -inf
        self._check_in_lock = trio.Lock()
        self._watch_lock = trio.Lock()
        self._has_warned = False

    def next_change(self, name: str) -> trio.Event:
        """Return an event that is set when this job's record or lock changes, or the time jumps."""
        return self._changes.setdefault(name, trio.Event())

    def is_locked(self, name: str) -> bool:
        """Return True if the job's lock was held when the watch last answered."""
        return name in self._revisions and self._revisions[name][1]

    async def clock(self) -> float:
        """Return this machine's clock, in seconds since 1970. Wait while it cannot be right."""
        if time.time() < EARLIEST.timestamp():
            text = "the clock of this machine is before %(year)s: it runs no job until that is set"
            log_event(WARNING, "clock_not_set", text, year=EARLIEST.year)
        while (seconds := time.time()) < EARLIEST.timestamp():  # noqa: ASYNC110 - there is no event
            await trio.sleep(POLL_SECONDS)
        return seconds

    async def now(self) -> datetime:
        """Return the time on which the workers agree. This rarely needs a request."""
        async with self._check_in_lock:
            while True:
                clock = await self.clock()
                if abs(clock - trio.current_time() - self._clock_base) > JUMP_SECONDS:
                    self._clock_base = clock - trio.current_time()
                    self._next_check_in = -inf
                    self._wake_all()
                if trio.current_time() < self._next_check_in:
                    return datetime.fromtimestamp(clock + self._clock_correction, UTC)
                await self._check_in(clock)

    async def _check_in(self, clock: float) -> None:
        vote = self._vote_number
        agreed_time, is_vote_open = await self.schedules.do(Schedules.check_in, self.id, clock)
        self._has_warned = False
        if agreed_time is None:
            await trio.sleep(RETRY_SECONDS)
            return
        if abs(agreed_time - clock - self._clock_correction) > JUMP_SECONDS:
            self._wake_all()
        self._clock_correction = agreed_time - clock
        # If a new vote has begun, the report may have been too early for it.
        if vote == self._vote_number:
            pause = PERIODIC_VOTE_SECONDS if self._clock_correction else CHECK_IN_SECONDS
            self._next_check_in = trio.current_time() + (VOTE_SECONDS if is_vote_open else pause)

    async def follow(self) -> None:
        """Watch the records and the clock. Each block calls this, and one at a time does it."""
        async with self._watch_lock, background_tasks() as nursery:
            nursery.start_soon(self.repeat, self._watch_clock)
            await self.repeat(self._watch_records)

    async def _watch_clock(self) -> None:
        await self.now()
        await trio.sleep(POLL_SECONDS)

    async def _watch_records(self) -> None:
        async for vote, revisions in self.schedules.watch(Schedules.revisions):
            if vote != self._vote_number:
                self._vote_number = vote
                self._next_check_in = -inf
            for name in list(self._changes):
                if revisions.get(name) != self._revisions.get(name):
                    self._changes.pop(name).set()
            self._revisions = revisions

    def _wake_all(self) -> None:
        while self._changes:
            self._changes.popitem()[1].set()

    async def repeat(self, step: Callable[[], Awaitable[None]]) -> None:
        """Call `step` until cancelled, even through outages, recoveries and upgrades."""
        while True:
            try:
                await step()
            except (QuorumError, TypeError, ValueError) as error:
                if not self._has_warned:
                    text = (
                        "this worker cannot ask for its jobs, and keeps trying. Check that most "
                        "servers run, and that all have this release: %(error)s"
                    )
                    log_event(WARNING, "schedules_unreachable", text, error=str(error))
                self._has_warned = True
                self._next_check_in = -inf
                self._wake_all()
                is_outage = isinstance(error, Indeterminate | Unavailable)
                await trio.sleep(RETRY_SECONDS if is_outage else POLL_SECONDS)


def _machine_id() -> str:
    """Return an ID that all processes on one machine share, and that differs on its clones."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii")[:8]
    except OSError:
        return f"{uuid.getnode():x}"
