"""Warns weeks before a certificate expires.

An expired certificate closes no connection. So a cluster seems healthy until an agent restarts, and
then cannot reach any other.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from math import inf
from typing import Final

import trio
from attrs import frozen

from catalog.node.part import Part
from catalog.statistics import Gauge
from quorumkit.certificates import Certificates, Expiry

log = logging.getLogger("catalog")

DAY_SECONDS: Final = 86_400.0
WARNING_SECONDS: Final = 30 * DAY_SECONDS
"""The warnings begin this long before a certificate expires."""
LOOK_SECONDS: Final = 5.0


@frozen
class CertificateWarning:
    """A certificate that expires soon, or has expired."""

    text: str
    remedy: str
    has_expired: bool


class CertificateExpiry(Part):
    """Watches the certificates that a node uses, for the log, the metrics and the overview."""

    def __init__(self, name: str, wall_clock: Callable[[], float]) -> None:
        self._name = name
        self._wall_clock = wall_clock
        self._watched: dict[str, Certificates] = {}

    def watch(self, protocol: str, certificates: Certificates) -> None:
        """Watch the certificates of a protocol, such as `RPC` or `HTTPS`."""
        self._watched[protocol] = certificates

    def warnings(self) -> list[CertificateWarning]:
        """Return the warnings that apply now, the most urgent one first."""
        now, found = self._wall_clock(), []
        for protocol, one in sorted(self._expiries(), key=lambda pair: pair[1].time):
            left = one.time.timestamp() - now
            if left < WARNING_SECONDS:
                what = "authority's certificate" if one.is_authority else "certificate"
                verb = "expires" if left > 0 else "expired"
                when = f"{one.time:%Y-%m-%d %H:%M} UTC"
                text = f"the {what} for {protocol} of {self._name} {verb} at {when}"
                remedy = f"new connections fail from then on; renew {one.file}"
                found.append(CertificateWarning(text, remedy, has_expired=left <= 0))
        return found

    async def run(self) -> None:
        """Log each warning when it begins, and again once a day."""
        logged: dict[CertificateWarning, float] = {}
        while True:
            now = trio.current_time()
            logged = {one: logged.get(one, -inf) for one in self.warnings()}
            for one, then in logged.items():
                if now >= then + DAY_SECONDS:
                    level = logging.ERROR if one.has_expired else logging.WARNING
                    log.log(level, "%s: %s", one.text, one.remedy)
                    logged[one] = now
            await trio.sleep(LOOK_SECONDS)

    def gauges(self) -> Iterator[Gauge]:
        """Return the time that each certificate has left."""
        for protocol, one in self._expiries():
            yield Gauge(
                "certificate_expiry_seconds",
                "Seconds until a certificate expires; negative after that.",
                one.time.timestamp() - self._wall_clock(),
                {"protocol": protocol, "certificate": "authority" if one.is_authority else "own"},
            )

    def _expiries(self) -> Iterator[tuple[str, Expiry]]:
        for protocol, certificates in self._watched.items():
            for one in certificates.expiries():
                yield protocol, one
