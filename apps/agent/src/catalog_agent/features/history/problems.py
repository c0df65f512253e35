"""Reports what only this agent can know: its start, its problems, and why it stops.

The problems are a full disk, lossy links, and certificates that expire.
These are not health checks, because they must not take the node's services out of use.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import trio
from attrs import define

import rumor
from catalog import QuorumError, Status
from catalog.lowlevel import Servers
from catalog_agent.features.history.part import History
from catalog_agent.features.history.values import AGENT_PROBLEMS_MAX, Problem
from quorumkit import CertificateExpiry

log = logging.getLogger("catalog")

LOOK_SECONDS: Final = 5.0
REFRESH_SECONDS: Final = 60.0
"""Interval at which the figures of lasting problems are reported again."""
CRASH_SECONDS_MAX: Final = 2.0
"""The time for which a server that has to stop tries to report the reason."""
DISK_LOW_SHARE: Final = 0.05
DISK_LOW_BYTES: Final = 10**9
"""A disk is almost full if its free space is below both limits."""
DISK_FULL_BYTES: Final = 10**6
LOST_PROBES_MIN: Final = 3
"""A link is lossy from this number of lost probes on, until none of the recent ones was lost."""


@define(eq=False)
class ProblemReports:
    """Sends this agent's problems to the leader when they change."""

    _gossip: rumor.Agent
    _servers: Callable[[], Servers]
    _directory: Path | None
    _started_at: float
    """The start of the agent, in seconds since 1970."""
    _certificates: CertificateExpiry
    _problems: tuple[Problem, ...] = ()

    async def run(self) -> None:
        """Look for problems until cancelled."""
        reported = None
        refresh_at = 0.0
        while True:
            certificates = certificate_problems(self._certificates)
            self._problems = (*await self._disk_problems(), *certificates, *self._link_problems())
            found = {(problem.text, problem.status) for problem in self._problems}
            if found != reported or (found and trio.current_time() >= refresh_at):
                reported = found if await self._send(self._problems) else None
                refresh_at = trio.current_time() + REFRESH_SECONDS
            await trio.sleep(LOOK_SECONDS)

    async def report_failure(self, error: Exception) -> None:
        """Try to tell the other servers why this one stops."""
        crash = Problem("crash", Status.CRITICAL, f"{self._gossip.name} had to stop", str(error))
        with trio.move_on_after(CRASH_SECONDS_MAX):
            await self._send((*await self._disk_problems(), crash))

    async def _send(self, problems: tuple[Problem, ...]) -> bool:
        report = self._gossip.name, round(self._started_at * 1000), problems[:AGENT_PROBLEMS_MAX]
        try:
            return await self._servers().do(History.report_agent, *report)
        except (QuorumError, ValueError) as error:  # the servers may lack the history
            log.debug("the problems of this agent were not reported: %s", error)
            return False

    async def _disk_problems(self) -> list[Problem]:
        if self._directory is None:
            return []
        disk = f"the disk of {self._gossip.name}"
        try:
            total, _, free = await trio.to_thread.run_sync(
                shutil.disk_usage, self._directory, abandon_on_cancel=True
            )
        except OSError as error:
            return [Problem("disk", Status.CRITICAL, f"{disk} cannot be read", str(error))]
        if free >= min(DISK_LOW_BYTES, total * DISK_LOW_SHARE):
            return []
        cause = f"{free / 1e6:,.0f} of {total / 1e6:,.0f} MB are free in {self._directory}"
        if free < DISK_FULL_BYTES:
            return [Problem("disk", Status.CRITICAL, f"{disk} is full", cause)]
        return [Problem("disk", Status.WARNING, f"{disk} is almost full", cause)]

    def _link_problems(self) -> Iterator[Problem]:
        lossy = {problem.peer for problem in self._problems}
        for peer, (lost, sent) in sorted(self._gossip.lost_probes().items()):
            if lost >= LOST_PROBES_MIN or peer in lossy:
                text = f"the link from {self._gossip.name} to {peer} loses packets"
                cause = f"{lost} of the last {sent} UDP probes were lost, although {peer} is alive"
                yield Problem("link", Status.WARNING, text, cause, peer=peer)


def certificate_problems(certificates: CertificateExpiry, node: str = "") -> list[Problem]:
    """Return the problem of the certificate that expires first; an agent has one of each kind."""
    for warning in certificates.warnings():
        status = Status.CRITICAL if warning.has_expired else Status.WARNING
        return [Problem("certificate", status, warning.text, warning.remedy, node)]
    return []
