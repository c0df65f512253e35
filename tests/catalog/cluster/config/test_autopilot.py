"""The autopilot's rules as values."""

from __future__ import annotations

import pytest

from catalog._cluster.config.autopilot import AutopilotConfig


@pytest.mark.parametrize(
    "nonsense",
    [
        {"interval": 0},
        {"stable_seconds": "10"},
        {"voters_min": -1},
        {"remove_lost": "yes"},
    ],
)
def test_an_invalid_autopilot_setting_is_named(nonsense):
    """The constructor's error names the field."""
    with pytest.raises((TypeError, ValueError), match=next(iter(nonsense))):
        AutopilotConfig(**nonsense)


def test_integer_durations_are_equivalent_to_floats():
    """A replica must decode a value that equals the written one."""
    assert isinstance(AutopilotConfig(stable_seconds=30).stable_seconds, float)
