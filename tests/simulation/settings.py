"""Draws settings from their documented ranges, so that no guarantee depends on a default."""

from __future__ import annotations

from random import Random

from catalog import AutopilotConfig
from catalog.limits import INTERVAL_SECONDS_MIN, LOCK_DELAY_SECONDS_MAX, SERVERS_MAX


def draw_seconds(random: Random, most: float, *, least: float = INTERVAL_SECONDS_MIN) -> float:
    """Return a duration: one end of the range, any value in it, or any order of magnitude."""
    any_magnitude = least * (most / least) ** random.random()
    candidates = least, most, random.uniform(least, most), any_magnitude
    return random.choices(candidates, weights=(1, 1, 4, 4))[0]


def draw_lock_delay(random: Random) -> float:
    """Return any lock delay, and often none."""
    return random.choice((0.0, draw_seconds(random, LOCK_DELAY_SECONDS_MAX)))


def draw_sync_seconds(seed: int) -> float:
    """Return the time that each disk write takes in a run. In a quarter of them, disks are slow."""
    random = Random(f"disks {seed}")
    return random.uniform(0.1, 0.4) if random.random() < 0.25 else 0.0


def draw_autopilot(random: Random, *, seconds_max: float) -> AutopilotConfig:
    """Return any rules whose durations a run can wait for."""
    return AutopilotConfig(
        interval=draw_seconds(random, seconds_max, least=0.5),  # each check costs CPU time
        stable_seconds=draw_seconds(random, seconds_max),
        remove_lost=random.random() < 0.75,
        voters_min=random.choice((0, 3, random.randint(0, SERVERS_MAX))),
    )
