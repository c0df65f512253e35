"""Settings."""

from __future__ import annotations

from math import inf, nan
from typing import Any

import pytest

from rumor._config import DATAGRAM_BYTES_MIN, ENVELOPE_BYTES_MAX, Config, Tuning
from rumor._core.messages import META_BYTES_MAX, NAME_BYTES_MAX, Alive, PingRequest
from rumor._errors import ConfigError
from rumor.wire._codec import CLUSTER_BYTES_MAX, Wire, encode
from rumor.wire._fields import NATURAL_MAX
from rumor.wire._sealing import OVERHEAD_BYTES


@pytest.mark.parametrize("config", [Config.lan(), Config.wan(), Config.local()])
def test_presets_leave_helpers_time_for_their_nacks(config: Config) -> None:
    """A nack, sent at 80 % of the helper's timeout, arrives before the asker's period ends."""
    assert config.probe_timeout + 0.8 * config.probe_timeout < config.probe_interval


@pytest.mark.parametrize(
    "settings",
    [
        {"probe_interval": 0.0},
        {"probe_interval": -1.0},
        {"probe_interval": inf},
        {"probe_interval": nan},
        {"probe_interval": "1"},
        {"probe_timeout": 0.9},
        {"events_max": 0},
        {"events_max": 2.5},
        {"events_max": True},
        {"events_max": 16_385},
        {"tuning": {"buddy": False}},
        {"datagram_bytes_max": 500},
        {"datagram_bytes_max": 70_000},
    ],
)
def test_invalid_settings_are_refused(settings: dict[str, Any]) -> None:
    """The error names the setting."""
    with pytest.raises(ConfigError, match=next(iter(settings))):
        Config(**settings)


@pytest.mark.parametrize(
    "settings", [{"members_max": True}, {"buddy": 1}, {"suspicion_max_multiplier": 0.5}]
)
def test_invalid_tuning_is_refused(settings: dict[str, Any]) -> None:
    """The error names the value."""
    with pytest.raises(ConfigError, match=next(iter(settings))):
        Tuning(**settings)


@pytest.mark.parametrize(
    ("kind", "name"),
    [(Tuning, "indirect_probes"), (Tuning, "suspicion_confirmations"), (Tuning, "gossip_to_dead")],
)
def test_a_feature_can_be_switched_off_with_zero(kind: type[Config | Tuning], name: str) -> None:
    """Plain SWIM without helpers, or without Lifeguard's timeout, is a setting."""
    settings: dict[str, Any] = {name: 0}

    assert getattr(kind(**settings), name) == 0


def test_the_largest_update_fits_beside_the_largest_message() -> None:
    """Full metadata and the longest names fit with any message, also when encrypted."""
    name, address = "n" * NAME_BYTES_MAX, ("1111:" * 7 + "1111", 65_535)
    update = encode(Alive(name, address, NATURAL_MAX, b"m" * META_BYTES_MAX, 2**32 - 1))
    request = encode(PingRequest(NATURAL_MAX, name, name, address))

    wrapping = ENVELOPE_BYTES_MAX + OVERHEAD_BYTES
    assert len(update) + len(request) + wrapping <= DATAGRAM_BYTES_MIN


def test_the_envelope_is_never_larger_than_what_the_core_reserves() -> None:
    """The longest name of a cluster and the most updates stay within the reserve."""
    wire = Wire("c" * CLUSTER_BYTES_MAX, "a")
    message = encode(PingRequest(1, "a", "b", ("10.0.0.1", 1)))
    gossip = [b"\x82\x03\x00"] * 300
    overhead = len(wire.pack("a", message, gossip)) - len(message) - 900

    assert overhead <= ENVELOPE_BYTES_MAX


def test_boolean_settings_are_type_checked() -> None:
    """Numbers and booleans are not interchangeable."""
    assert Tuning(stream_probe=False).stream_probe is False
    with pytest.raises(ConfigError, match="True or False"):
        Tuning(stream_probe=1)  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match="number"):
        Tuning(members_max=True)
