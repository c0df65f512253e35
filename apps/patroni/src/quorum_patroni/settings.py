"""Reads the `quorum` section of Patroni's configuration file."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, Final

from quorum import Config, ConfigError, Tls
from quorum.settings import Settings
from quorumkit import from_table

RAFT: Final = {
    "heartbeat": 0.25,
    "election_timeout": 0.75,
    "campaign_at_start": True,
    "disk_grace": 5.0,
    "snapshot_bytes": 1 << 20,
    "tail_entries": 200,
}
"""Defaults for a small state and a few writes per second: little idle work, and a short log."""

_FROM_PATRONI: Final = {"namespace", "scope", "loop_wait", "patronictl", "ttl", "retry_timeout"}
"""Settings that Patroni copies into the section, besides `name`."""


def server_settings(section: Mapping[str, Any]) -> Settings:
    """Return the settings of this node's Raft server, or raise `ConfigError`."""
    found = {key: value for key, value in section.items() if key not in _FROM_PATRONI}
    found.setdefault("cluster", section.get("scope"))
    raft = found.get("raft") or {}
    raft = RAFT | raft if isinstance(raft, dict) else raft
    found["raft"] = from_table(Config, raft, "quorum.raft", error=ConfigError)
    found["tls"] = tls_settings(section)
    found.setdefault("insecure", os.environ.get("QUORUM_INSECURE"))
    settings: Settings = from_table(Settings, found, "the section quorum", error=ConfigError)
    settings.check_protection()
    return settings


def tls_settings(section: Mapping[str, Any]) -> Tls | None:
    """Return the certificate files if there are any, or raise `ConfigError`."""
    tls = section.get("tls")
    return None if tls is None else from_table(Tls, tls, "quorum.tls", error=ConfigError)


def server_addresses(section: Mapping[str, Any]) -> list[str]:
    """Return the members as `quorum.connect` takes them, or raise `ConfigError`."""
    members = section.get("members")
    if not isinstance(members, Mapping) or not members:
        raise ConfigError("quorum.members must list each server as `name: host:port`")
    return [f"{name}={address}" for name, address in members.items()]
