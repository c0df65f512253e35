"""The configuration file: TOML, with the names of `AgentConfig`, and some more.

    name = "s1"
    server = true
    data_dir = "/var/lib/catalog"
    join = ["10.0.0.2:8300"]
    log_level = "info"
    http = "127.0.0.1:8500"
    dns = "127.0.0.1:8600"

    [dns_settings]              # fields of `catalog.interfaces.dns.settings.DnsSettings`
    recursors = ["10.0.0.1:53"]

    [http_settings]             # fields of `catalog.interfaces.http.settings.HttpSettings`
    connections_per_client_max = 500

    [acl]                       # fields of `catalog.config.access.AccessConfig`
    enabled = true

    [autopilot]                 # fields of `catalog.server.autopilot.Rules`
    stable_seconds = 30

    [[service]]                 # fields of `Service`
    name = "web"
    port = 8080
      [[service.check]]         # of a check, by its type: ttl, http, tcp, udp, grpc, script, alias
      type = "http"
      url = "http://127.0.0.1:8080/health"
      interval = 10

What is in no such place is refused, so that nothing is misspelled in silence.
"""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, get_args

from attrs import asdict, field, fields, frozen

import quorum
import rumor
from catalog.config import JOIN_SECONDS, UNIX
from catalog.config.access import AccessConfig
from catalog.config.agent import RAFT, AgentConfig, parse_address
from catalog.errors import ConfigError
from catalog.interfaces.dns.settings import DnsSettings
from catalog.interfaces.http.settings import HttpSettings
from catalog.values.autopilot import Rules
from catalog.values.checks import Check
from catalog.values.model import Service

__all__ = ["Settings", "change_rules", "load_services", "load_settings", "parse_settings"]

LOG_LEVELS: Final = ("debug", "info", "warning", "error")
CHECKS: Final = {kind.KIND: kind for kind in get_args(Check)}
TABLES: Final[Mapping[str, Any]] = {
    "acl": AccessConfig(),
    "autopilot": Rules(),
    "raft": RAFT,
    "gossip": rumor.Config(),
    "gossip_wan": rumor.Config.wan(),
    "dns_settings": DnsSettings(),
    "http_settings": HttpSettings(),
}
"""Values whose fields a table of this name changes."""
RELOADED: Final = ("log_level", "services")
"""What changes while the agent runs; besides, the files of TLS are read again."""


@frozen
class Settings:
    """All that a configuration file says."""

    config: AgentConfig
    services: tuple[Service, ...] = ()
    """To register when the agent starts."""
    log_level: str = field(default="info")
    http: str | None = None
    https: str | None = field(default=None, kw_only=True)
    """`host:port` for the HTTP API with TLS; `[http_settings]` names the certificates."""
    dns: str | None = None
    dns_settings: DnsSettings = field(factory=DnsSettings)
    http_settings: HttpSettings = field(factory=HttpSettings)

    @log_level.validator
    def _check_log_level(self, _: object, value: object) -> None:
        if value not in LOG_LEVELS:
            raise ConfigError(f"log_level must be one of {', '.join(LOG_LEVELS)}, not {value!r}")

    def __attrs_post_init__(self) -> None:
        if bool(self.https) != bool(self.http_settings.tls_cert):
            raise ConfigError(
                "https belongs together with tls_cert and tls_key in [http_settings]: set all "
                "three; the address in http never uses TLS"
            )
        for name, bind in (("http", self.http), ("https", self.https), ("dns", self.dns)):
            if bind and not (name == "http" and str(bind).startswith(UNIX)):
                parse_address(str(bind), what=name)
        ids = [service.id for service in self.services]
        for twice in (one for one in ids if ids.count(one) > 1):
            raise ConfigError(f"two services have the id {twice!r}: give one of them another id")

    def fixed(self, other: Settings) -> tuple[str, ...]:
        """Return the names of settings that differ from others and need a restart."""
        mine, theirs = self.config, other.config
        names = [
            one.name
            for one in fields(AgentConfig)
            if getattr(mine, one.name) != getattr(theirs, one.name)
        ]
        own = [
            one.name
            for one in fields(Settings)
            if one.name not in ("config", *RELOADED)
            and getattr(self, one.name) != getattr(other, one.name)
        ]
        return (*names, *own)


def load_settings(path: Path) -> Settings:
    """Read a configuration file.

    Raises:
        ConfigError: it is not there, or makes no sense; the message names it.

    """
    try:
        return parse_settings(path.read_text(encoding="utf-8"))
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    except ValueError as error:  # ConfigError, TOMLDecodeError and UnicodeDecodeError are
        raise ConfigError(f"{path}: {error}") from error


def load_services(path: Path) -> tuple[Service, ...]:
    """Read a file that has nothing but services, as a configuration file has them.

    Raises:
        ConfigError: it is not there, or makes no sense; the message names it.

    """
    try:
        table = tomllib.loads(path.read_text(encoding="utf-8"))
        services = tuple(_service(one) for one in _tables(table.pop("service", []), "service"))
        if table or not services:
            raise ConfigError("write one [[service]] or more, and nothing else")
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    except ValueError as error:  # as in load_settings
        raise ConfigError(f"{path}: {error}") from error
    return services


def parse_settings(text: str) -> Settings:
    """Read the text of a configuration file; raise `ValueError` if it makes no sense."""
    table = tomllib.loads(text)
    for name, usual in TABLES.items():
        if name in table:
            table[name] = _changed(usual, table[name], f"[{name}]")
    rest: dict[str, Any] = {
        name: table.pop(name)
        for name in ("log_level", "http", "https", "dns", "dns_settings", "http_settings")
        if name in table
    }
    services = tuple(_service(one) for one in _tables(table.pop("service", []), "service"))
    config = _made(AgentConfig, {"retry_join": JOIN_SECONDS, **table}, "the file")
    return Settings(config, services, **rest)


def change_rules(rules: Rules, text: str) -> Rules:
    """Return rules as lines of `[autopilot]` change them; raise `ValueError` for nonsense."""
    changed: Rules = _changed(rules, tomllib.loads(text), "[autopilot]")
    return changed


def _service(table: dict[str, Any]) -> Service:
    checks = [_check(one) for one in _tables(table.pop("check", []), "service.check")]
    service: Service = _made(Service, {**table, "checks": checks}, "[[service]]")
    return service


def _check(table: dict[str, Any]) -> Check:
    kind = CHECKS.get(str(table.pop("type", "")))
    if kind is None:
        raise ConfigError(f"[[service.check]]: type must be one of {', '.join(CHECKS)}")
    check: Check = _made(kind, table, "[[service.check]]")
    return check


def _tables(value: object, name: str) -> list[dict[str, Any]]:
    if not isinstance(value, list) or not all(isinstance(one, dict) for one in value):
        raise ConfigError(f"write [[{name}]] for each, not {name} = ...")
    return value


def _changed(value: Any, table: object, where: str) -> Any:
    """Return a value with the fields that a table names changed."""
    if isinstance(table, dict):
        table = {**asdict(value, recurse=False), **table}
    return _made(type(value), table, where)


def _made(kind: Any, table: object, where: str) -> Any:
    """Build a value from a table; a table's keys are the value's fields."""
    if not isinstance(table, dict):
        raise ConfigError(f"{where} must be a table")
    names = {one.name for one in fields(kind) if one.init}
    if unknown := sorted(table.keys() - names):
        raise ConfigError(
            f"{where} has no setting {unknown[0]!r}; there are: {', '.join(sorted(names))}"
        )
    try:
        return kind(**table)
    except (TypeError, ValueError, quorum.ConfigError, rumor.ConfigError) as error:
        raise ConfigError(f"{where}: {error}") from error
