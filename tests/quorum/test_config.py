"""Tests of `quorum.Config`."""

from __future__ import annotations

import inspect
import re

import pytest
from attrs import evolve, fields

from quorum import Config, ConfigError
from quorum._config import tuned


def test_help_describes_every_setting():
    """The help lists them in the order of their definition."""
    described = re.findall(r"^    (\w+): ", inspect.getdoc(Config) or "", re.MULTILINE)
    assert [field.name for field in fields(Config) if field.name != "tuning"] == described


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("heartbeat", 0.0),
        ("heartbeat", "50ms"),
        ("heartbeat", float("nan")),
        ("election_timeout", 0.06),
        ("pre_vote", 1),
        ("priority", 0.0),
        ("read_lease", -0.1),
        ("disk_grace", 0.1),
        ("entries_max", 0),
        ("entries_max", 1.5),
        ("tail_entries", -1),
        ("command_bytes_max", 1 << 40),
    ],
)
def test_an_invalid_setting_is_named(name, value):
    """The error comes before anything is started."""
    with pytest.raises(ConfigError, match=name):
        tuned(Config(), **{name: value})


def test_a_long_election_timeout_needs_no_other_setting():
    """It increases `disk_grace`, even in a copy of other settings."""
    assert 3 == Config(election_timeout=3).disk_grace
    assert 20 == evolve(Config.wan(), election_timeout=20).disk_grace
    assert 9 == Config(election_timeout=3, disk_grace=9).disk_grace
