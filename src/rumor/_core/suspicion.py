"""Suspicion timeouts: how long an accused member has to refute (SWIM §4.2, Lifeguard).

SWIM gives every suspect the same timeout. Lifeguard starts with a long timeout and shortens it with
each *independent* confirmation: many accusers are probably right, whereas a single one may itself
be the slow party. After C of K expected confirmations the suspicion lasts, from its start,

    max - (max - min) * ln(C + 1) / ln(K + 1)        but never less than min.
"""

from __future__ import annotations

from math import ceil, floor, log, log2, log10

from attrs import define, field

from rumor._core.messages import Incarnation, Name


def suspicion_time(multiplier: float, members: int, probe_interval: float) -> float:
    """Return the shortest suspicion in seconds: multiplier * max(1, log10(members)) periods."""
    scale = max(1.0, log10(max(1, members)))
    return multiplier * floor(scale * 1000) / 1000 * probe_interval


def timeout(
    confirmations: int, expected_confirmations: int, timeout_min: float, timeout_max: float
) -> float:
    """Return the duration of a suspicion with that many confirmations, in seconds."""
    if expected_confirmations < 1:
        return timeout_min
    fraction = log(confirmations + 1) / log(expected_confirmations + 1)
    milliseconds = floor(1000 * (timeout_max - fraction * (timeout_max - timeout_min)))
    return max(timeout_min, milliseconds / 1000)


def transmit_limit(multiplier: float, members: int) -> int:
    """Return the transmissions of one update: multiplier * ceil(log10(members + 1)) (§4.1)."""
    return ceil(multiplier * ceil(log10(members + 1)))


def exchange_scale(members: int) -> int:
    """Return the factor for the exchange interval: 1 up to 32 members, 2 up to 64, and so on."""
    return 1 if members <= 32 else ceil(log2(members) - 5) + 1


@define
class Suspicion:
    """One member's open suspicion, of one incarnation; a newer incarnation opens a new one."""

    incarnation: Incarnation
    started_at: float
    timeout_min: float
    timeout_max: float
    expected_confirmations: int
    """Confirmations that bring the timeout down to the shortest (Lifeguard's K)."""
    accusers: dict[Name, None] = field(factory=dict)
    """The accusers, in order; the first opened the suspicion and is not a confirmation."""
    is_extended: bool = False
    """True if the timeout was restarted after an isolation of this member."""
    was_paused: bool = False
    """True if the timeout was restarted after a pause of this member."""
    is_crash: bool = False
    """True if the suspect is said to have crashed; see :mod:`rumor._core.crashes`."""

    def confirm(self, accuser: Name) -> bool:
        """Count an accuser; return true if this shortens the timeout."""
        if accuser in self.accusers or len(self.accusers) > self.expected_confirmations:
            return False
        self.accusers[accuser] = None
        return True

    def shorten(self) -> None:
        """Reduce the suspicion's timeout to the minimum."""
        self.timeout_max = self.timeout_min

    @property
    def deadline(self) -> float:
        """The time at which the suspect is declared dead."""
        confirmations = max(0, len(self.accusers) - 1)
        return self.started_at + timeout(
            confirmations, self.expected_confirmations, self.timeout_min, self.timeout_max
        )
