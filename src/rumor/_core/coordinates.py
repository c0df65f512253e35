"""Network coordinates: estimating the latency between any two members from a few measurements.

Vivaldi (Dabek, Cox, Kaashoek, Morris: "Vivaldi: A Decentralized Network Coordinate System", SIGCOMM
2004) gives each member a point in a low-dimensional space such that the distance between two points
predicts the round-trip time. The model is a spring between each pair of members, whose rest length
is their round trip time. After each measurement a member moves a little along that spring.

- Each coordinate has an *error* estimate (§3.4). The member with the larger error moves farther.
- A *height* (§5.4) models the member's access link, and adds to all of its distances.
- An *adjustment*, the mean error of the last measurements, corrects what the model cannot fit
  (Ledlie, Gardner, Seltzer: "Network Coordinates in the Wild", NSDI 2007, §4).
- A median over each member's last few measurements filters out latency spikes (ibid.).
- A weak pull towards the origin (ibid., "gravity") keeps the whole system from drifting.

All distances are in seconds. The constants below are Serf's. Invalid coordinates and measurements
are ignored. After an overflow the coordinate is reset to the origin.
"""

from __future__ import annotations

from collections import deque
from math import dist, hypot
from operator import sub
from random import Random
from statistics import median

from attrs import define, field

from rumor._core.messages import COORDINATE_DIMENSIONS as DIMENSIONS
from rumor._core.messages import Coordinate, Name

ERROR_MAX = 1.5
ERROR_GAIN = 0.25
"""The paper's c_e: how fast one's own error follows a measurement."""
FORCE_GAIN = 0.25
"""The paper's c_c: how much of a spring's tension one step takes away."""
HEIGHT_MIN = 1e-5
GRAVITY_RADIUS = 150.0
"""At this distance from the origin the pull towards it is one second a step."""
ADJUSTMENT_SAMPLES = 20
FILTER_SAMPLES = 3
ROUND_TRIP_MAX = 10.0
"""A longer round trip is caused by a paused process, and is ignored."""
ZERO_THRESHOLD = 1e-6
MAGNITUDE_MAX = 1e6
"""Limit for the sum of the absolute values in a coordinate."""

ORIGIN = Coordinate((0.0,) * DIMENSIONS, ERROR_MAX, 0.0, HEIGHT_MIN)


def raw_distance(left: Coordinate, right: Coordinate) -> float:
    """Return the Euclidean distance plus both heights, in seconds."""
    return dist(left.vector, right.vector) + left.height + right.height


def distance(left: Coordinate, right: Coordinate) -> float:
    """Estimate the round trip time between two coordinates, in seconds."""
    raw = raw_distance(left, right)
    adjusted = raw + left.adjustment + right.adjustment
    return adjusted if adjusted > 0 else raw


def is_valid_coordinate(coordinate: Coordinate) -> bool:
    """Return true if a coordinate, which may come from the network, is finite and in range."""
    numbers = (*coordinate.vector, coordinate.error, coordinate.adjustment, coordinate.height)
    return (
        len(coordinate.vector) == DIMENSIONS
        and sum(map(abs, numbers)) <= MAGNITUDE_MAX  # false for NaN, too
        and 0 <= coordinate.error <= ERROR_MAX
        and coordinate.height >= 0
    )


@define
class Vivaldi:
    """The coordinate of this member, and the recent measurements that update it."""

    random: Random
    point: Coordinate = ORIGIN
    resets: int = 0
    _adjustment_samples: deque[float] = field(factory=lambda: deque(maxlen=ADJUSTMENT_SAMPLES))
    _rtt_samples: dict[Name, tuple[float, ...]] = field(factory=dict)

    def measure(self, name: Name, round_trip: float) -> bool:
        """Record the round trip time to a member; return false if it is out of range."""
        if not 0 <= round_trip <= ROUND_TRIP_MAX:
            return False
        self._rtt_samples[name] = (*self._rtt_samples.get(name, ()), round_trip)[-FILTER_SAMPLES:]
        return True

    def observe(self, name: Name, other: Coordinate, round_trip: float) -> bool:
        """Update the coordinate by a round trip to `other`; return false for invalid input."""
        if not (is_valid_coordinate(other) and self.measure(name, round_trip)):
            return False
        median_rtt = max(self.median_round_trip(name) or 0.0, ZERO_THRESHOLD)
        try:
            self._update_vivaldi(other, median_rtt)
            self._update_adjustment(other, median_rtt)
            self._update_gravity()
        except OverflowError:
            self._reset()
        if not is_valid_coordinate(self.point):
            self._reset()
        return True

    def median_round_trip(self, name: Name) -> float | None:
        """Return the median of the recent round trip times to a member, or ``None``."""
        recent = self._rtt_samples.get(name)
        return median(recent) if recent else None

    def forget(self, name: Name) -> None:
        """Discard the measurements for a member."""
        self._rtt_samples.pop(name, None)

    def _update_vivaldi(self, other: Coordinate, round_trip: float) -> None:
        """Do one step of the paper's algorithm (Figure 3)."""
        local = self.point
        estimated_rtt = distance(self.point, other)
        relative_error = abs(estimated_rtt - round_trip) / round_trip
        weight = local.error / max(local.error + other.error, ZERO_THRESHOLD)
        gain = ERROR_GAIN * weight
        error = min(relative_error * gain + local.error * (1 - gain), ERROR_MAX)
        force = FORCE_GAIN * weight * (round_trip - estimated_rtt)
        self.point = self._apply_force(local, other, force, error)

    def _update_adjustment(self, other: Coordinate, round_trip: float) -> None:
        self._adjustment_samples.append(round_trip - raw_distance(self.point, other))
        # Half of it: the other member corrects for the other half.
        adjustment = sum(self._adjustment_samples) / (2 * ADJUSTMENT_SAMPLES)
        local = self.point
        self.point = Coordinate(local.vector, local.error, adjustment, local.height)

    def _update_gravity(self) -> None:
        """Apply gravity, which grows with the distance from the origin."""
        pull = distance(ORIGIN, self.point) / GRAVITY_RADIUS
        self.point = self._apply_force(self.point, ORIGIN, -pull * pull, self.point.error)

    def _apply_force(
        self, local: Coordinate, other: Coordinate, force: float, error: float
    ) -> Coordinate:
        """Move away from `other` by `force`; the height takes its part of it (§5.4)."""
        offset = _subtract(local.vector, other.vector)
        length = hypot(*offset)
        height = local.height
        if length > ZERO_THRESHOLD:
            height = max((height + other.height) * force / length + height, HEIGHT_MIN)
            unit = [part / length for part in offset]
        else:
            unit = _random_unit_vector(self.random)
        vector = tuple([at + force * part for at, part in zip(local.vector, unit, strict=True)])
        return Coordinate(vector, error, local.adjustment, height)

    def _reset(self) -> None:
        self.point = ORIGIN
        self._adjustment_samples.clear()
        self.resets += 1


def _random_unit_vector(random: Random) -> list[float]:
    """Return the direction in which to move away from a member with the same coordinate.

    "a unit vector in a randomly chosen direction" (§2.3), another one each time: with a fixed one,
    members with equal distances, as in one rack, converge to wrong coordinates.
    """
    while True:
        offset = [random.random() - 0.5 for _ in range(DIMENSIONS)]
        length = hypot(*offset)
        if length > ZERO_THRESHOLD:
            return [part / length for part in offset]


def _subtract(first: tuple[float, ...], second: tuple[float, ...]) -> list[float]:
    return list(map(sub, first, second))
