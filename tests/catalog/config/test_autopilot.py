"""The autopilot's rules as values."""

from __future__ import annotations

import pytest

from catalog._config.autopilot import AutopilotConfig


@pytest.mark.parametrize(
    "nonsense",
    [
        {"interval": 0},
        {"stable_seconds": "10"},
        {"voters_min": -1},
        {"remove_lost": "yes"},
    ],
)
def test_invalid_rules_are_named(nonsense):
    """The constructor's error names the field."""
    with pytest.raises((TypeError, ValueError), match=next(iter(nonsense))):
        AutopilotConfig(**nonsense)


def test_whole_seconds_are_seconds_like_others():
    """A replica must decode a value that equals the written one."""
    assert isinstance(AutopilotConfig(stable_seconds=30).stable_seconds, float)
