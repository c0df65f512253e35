"""One agent's settings, from a TOML file, from the environment, or from both.

    name = "n1"
    bind = "10.0.0.1:7946"
    seeds = ["10.0.0.2:7946", "10.0.0.3:7946"]
    keys = ["pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="]     # openssl rand -base64 32

    [meta]                      # metadata that all members see
    role = "shop"

    [gossip]                    # fields of `Config`
    probe_interval = 1.0

Environment variables override the file: `RUMOR_NAME=n1`, `RUMOR_SEEDS=10.0.0.2:7946,10.0.0.3:7946`,
`RUMOR_GOSSIP_PROBE_INTERVAL=0.5`::

    settings = load_settings("/etc/shop.toml", table="rumor", environment="RUMOR_")
    async with open_agent(settings.name, **settings.parts()) as agent:
        ...

Programs can also create the settings directly: `Settings(name="n1", bind="10.0.0.1:7946", ...)`.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Final, TypedDict

from attrs import field, frozen

from quorumkit.addresses import is_srv_name, parse_address
from quorumkit.settings import make, read
from rumor.config import Config
from rumor.core.messages import Address, Name
from rumor.errors import ConfigError
from rumor.keyring import Keyring

__all__ = ["Parts", "Settings", "load_settings"]

TABLES: Final = ("gossip", "meta")
"""Tables of the file."""


class Parts(TypedDict):
    """The arguments of `open_agent` except the name."""

    bind: Address
    advertise: Address | None
    seeds: tuple[Address | str, ...]
    cluster: str | None
    keyring: Keyring | None
    snapshot: Path | None
    meta: Mapping[str, str]
    config: Config


def _parts(value: Iterable[str] | str) -> tuple[str, ...]:
    """Return the items of a list or of a comma-separated text."""
    return tuple(part for part in value.split(",") if part) if isinstance(value, str) else (*value,)


@frozen(kw_only=True)
class Settings:
    """The settings of one agent, see `open_agent`; raises `ConfigError` for invalid ones."""

    name: Name
    """The member's name, which is unique in the cluster."""
    bind: str = "127.0.0.1:0"
    """Numeric `host:port`, UDP and TCP."""
    advertise: str | None = None
    """The address at which others reach this agent, if it is not `bind`."""
    seeds: tuple[str, ...] = field(default=(), converter=_parts)
    """`host:port` of some members, or names of SRV records; one that answers is enough."""
    cluster: str | None = None
    keys: tuple[str, ...] = field(default=(), converter=_parts, repr=False)
    """The keys in base64. The first one encrypts, and all of them decrypt."""
    snapshot: Path | None = None
    """A file in which the agent stores the members that it knows."""
    meta: Mapping[str, str] = MappingProxyType({})
    gossip: Config = field(factory=Config)

    def __attrs_post_init__(self) -> None:
        self.parts()

    def parts(self) -> Parts:
        """Return new arguments for `open_agent`; nothing is opened yet."""
        return Parts(
            bind=_parse_address(self.bind, "bind"),
            advertise=_parse_address(self.advertise, "advertise") if self.advertise else None,
            seeds=tuple(
                seed if is_srv_name(seed) else _parse_address(seed, "seeds") for seed in self.seeds
            ),
            cluster=self.cluster,
            keyring=Keyring(*map(_parse_key, self.keys)) if self.keys else None,
            snapshot=self.snapshot,
            meta=self.meta,
            config=self.gossip,
        )


def load_settings(
    path: str | Path | None = None, *, table: str | None = None, environment: str | None = None
) -> Settings:
    """Read settings from a file, from variables that begin with `environment`, or from both.

    `table` names the table of the file that has them, if it is your application's file.

    Raises:
        ConfigError: a setting is missing, unknown, or invalid. The text names the source,
            the setting, and what is allowed.

    """
    found, source = read(path, table, environment, tables=TABLES, error=ConfigError)
    if "gossip" in found:
        found["gossip"] = make(Config, found["gossip"], f"{source}: gossip", error=ConfigError)
    settings: Settings = make(Settings, found, source, error=ConfigError)
    return settings


def _parse_address(text: str, what: str) -> Address:
    try:
        return parse_address(str(text))
    except ValueError as error:
        raise ConfigError(f"{what} must be host:port: {error}") from error


def _parse_key(text: str) -> bytes:
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:  # the key itself stays out of logs
        raise ConfigError("keys must be base64, as `openssl rand -base64 32` prints it") from None
