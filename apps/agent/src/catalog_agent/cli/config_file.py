"""The agent's configuration file (TOML). docs/settings.md lists the settings.

Unknown names and values of the wrong type are errors.
"""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final, get_args

from attrs import NOTHING, Attribute, asdict, field, fields, frozen

import rumor
from catalog import AccessConfig, AgentConfig, AutopilotConfig, ConfigError, Service, Status
from catalog.lowlevel import parse_address
from catalog.parts import Check, ServiceAddress, Weights
from catalog_agent.addresses import UNIX
from catalog_agent.dns.settings import DnsSettings
from catalog_agent.http.settings import HttpSettings
from quorum import Tls
from quorumkit import read_text_file

JOIN_SECONDS: Final = 30.0
"""Time for which `catalog agent` tries to join, unless a flag or its file sets another one."""
LOG_LEVELS: Final = ("debug", "info", "warning", "error")
CHECKS: Final = {kind.KIND: kind for kind in get_args(Check)}
TABLES: Final[Mapping[str, Any]] = {
    "acl": AccessConfig(),
    "autopilot": AutopilotConfig(),
    "raft": fields(AgentConfig).raft.default,
    "gossip": rumor.Config(),
    "gossip_wan": rumor.Config.wan(),
    "dns_settings": DnsSettings(),
    "http_settings": HttpSettings(),
}
"""The defaults of each table."""
FILE: Final = "the file"
TYPES: Final[Mapping[str, tuple[tuple[type, ...], str]]] = {
    "bool": ((bool,), "true or false"),
    "int": ((int,), "a whole number"),
    "float": ((int, float), "a number, without quotes or a unit"),
    "str": ((str,), "a string in quotes"),
    "Path": ((str,), "a path in quotes"),
    "tuple[str, ...]": ((list,), "a list in brackets"),
    "Mapping[str, str]": ((dict,), "a table"),
}
"""For a field's annotation, the TOML values that fit it and their description."""
OTHER_NAMES: Final = {
    "node_name": "name",
    "node_meta": "meta",
    "bind_addr": "bind",
    "advertise_addr": "advertise",
    "client_addr": "http",
    "start_join": "join",
    "ca_file": "tls",
    "cert_file": "tls",
    "key_file": "tls",
}
"""Our names for the settings of Consul, to suggest in errors."""
RELOADED: Final = ("log_level", "services", "service_tokens")
"""The settings that a reload applies."""


@frozen
class TlsTable:
    """The `[tls]` table. Unlike `Tls`, it can be checked on a machine that lacks the files."""

    ca: Path
    """The CA certificate (PEM) that signs all agent and user certificates."""
    cert: Path
    """The agent's certificate (PEM), with its name and role; `catalog tls create` generates it."""
    key: Path
    """The unencrypted private key (PEM) for `cert`."""


@frozen
class Settings:
    """The contents of a configuration file."""

    config: AgentConfig
    services: tuple[Service, ...] = ()
    """The services to register when the agent starts."""
    service_tokens: Mapping[str, str] = field(factory=dict, kw_only=True, repr=False, hash=False)
    """The `token` of each `[[service]]` that has one, by service ID."""
    log_level: str = field(default="info")
    """The minimum level to log: `debug`, `info`, `warning` or `error`."""
    log_json: bool = False
    """Log one JSON object per line instead of text."""
    http: str | None = None
    """`host:port` or `unix://PATH` for Consul's HTTP API, usually `127.0.0.1:8500`."""
    https: str | None = field(default=None, kw_only=True)
    """`host:port` for the HTTP API with TLS; `[http_settings]` names the certificates."""
    ui: bool = field(default=False, kw_only=True)
    """Serve the web UI at `/ui/` on the HTTP port."""
    dns: str | None = None
    """`host:port` for DNS (UDP and TCP), usually `127.0.0.1:8600`."""
    leave_on_terminate: bool | None = field(default=None, kw_only=True)
    """Leave the cluster on SIGTERM or SIGINT. If unset, clients leave, while servers transfer
    leadership and stop, remaining voters so that they can return."""
    dns_settings: DnsSettings = field(factory=DnsSettings)
    http_settings: HttpSettings = field(factory=HttpSettings)

    @log_level.validator
    def _check_log_level(self, _: object, value: object) -> None:
        if value not in LOG_LEVELS:
            raise ConfigError(f"log_level must be one of {', '.join(LOG_LEVELS)}, not {value!r}")

    def __attrs_post_init__(self) -> None:
        if self.ui and not (self.http or self.https):
            raise ConfigError('ui needs an address for HTTP, such as http = "127.0.0.1:8500"')
        if bool(self.https) != bool(self.http_settings.tls_cert):
            raise ConfigError(
                "https belongs together with tls_cert and tls_key in [http_settings]: set all "
                "three; the address in http never uses TLS"
            )
        for name, bind in (("http", self.http), ("https", self.https), ("dns", self.dns)):
            if bind and not (name == "http" and str(bind).startswith(UNIX)):
                parse_address(str(bind), what=name)
        _check_ids(self.services)

    @property
    def leaves(self) -> bool:
        """True if the agent leaves the cluster at SIGTERM and SIGINT."""
        if self.leave_on_terminate is None:
            return not self.config.server
        return self.leave_on_terminate

    def fixed(self, other: Settings) -> tuple[str, ...]:
        """Return the names of the changed settings that need a restart."""
        mine = self.config
        theirs = other.config
        names = [
            field.name
            for field in fields(AgentConfig)
            if getattr(mine, field.name) != getattr(theirs, field.name)
        ]
        own = [
            field.name
            for field in fields(Settings)
            if field.name not in ("config", *RELOADED)
            and getattr(self, field.name) != getattr(other, field.name)
        ]
        return (*names, *own)


OWN: Final = tuple(
    field.name
    for field in fields(Settings)
    if field.name not in ("config", "services", "service_tokens")
)
"""The names in the file that are not fields of `AgentConfig`."""
TOP_LEVEL: Final = {*OWN, "service", *(field.name for field in fields(AgentConfig))} - {"tuning"}


def load_settings(path: Path, *, with_tls: bool = True) -> Settings:
    """Read a configuration file. Unless `with_tls` is true, `[tls]` is checked but left out.

    Raises:
        ConfigError: the file is unreadable or invalid.

    """
    try:
        return parse_settings(read_text_file(path), with_tls=with_tls)
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    except ValueError as error:  # includes ConfigError and UnicodeDecodeError
        raise ConfigError(f"{path}: {error}") from error


def load_services(path: Path) -> tuple[Service, ...]:
    """Read a file that contains only `[[service]]` tables.

    Raises:
        ConfigError: the file is unreadable or invalid.

    """
    try:
        table = _parse_toml(read_text_file(path))
        services = tuple(
            _parse_service(entry) for entry in _tables(table.pop("service", []), "service")
        )
        if table or not services:
            raise ConfigError("write one [[service]] or more, and nothing else")
        _check_ids(services)
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    except ValueError as error:  # as in load_settings
        raise ConfigError(f"{path}: {error}") from error
    return services


def _parse_toml(text: str) -> dict[str, Any]:
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(
            f"this is not valid TOML: {error}. Rewrite Consul's JSON and HCL files in TOML"
        ) from error


def parse_settings(text: str, *, with_tls: bool = True) -> Settings:
    """Read the text of a configuration file; raise `ValueError` if it is invalid."""
    table = _parse_toml(text)
    if "tls" in table:
        files = _from_table(TlsTable, table["tls"], "[tls]")
        table["tls"] = Tls(**asdict(files)) if with_tls else None
    for name, usual in TABLES.items():
        if name in table:
            table[name] = _with_overrides(usual, table[name], f"[{name}]")
    rest = {name: table.pop(name) for name in OWN if name in table}
    tables = _tables(table.pop("service", []), "service")
    tokens = [str(entry.pop("token", "")) for entry in tables]
    services = tuple(map(_parse_service, tables))
    rest["service_tokens"] = {
        service.id: token for service, token in zip(services, tokens, strict=True) if token
    }
    config = _from_table(AgentConfig, {"retry_join": JOIN_SECONDS, **table}, FILE)
    settings: Settings = _from_table(
        Settings, {"config": config, "services": services, **rest}, FILE
    )
    return settings


def change_rules(rules: AutopilotConfig, text: str) -> AutopilotConfig:
    """Apply lines of `[autopilot]` to the rules; raise `ValueError` if they are invalid."""
    changed: AutopilotConfig = _with_overrides(rules, tomllib.loads(text), "[autopilot]")
    return changed


def _check_ids(services: tuple[Service, ...]) -> None:
    ids = [service.id for service in services]
    for twice in (service_id for service_id in ids if ids.count(service_id) > 1):
        raise ConfigError(f"two services have the id {twice!r}: give one of them another id")


def _parse_service(table: dict[str, Any]) -> Service:
    checks = [_parse_check(entry) for entry in _tables(table.pop("check", []), "service.check")]
    if "weights" in table:
        table["weights"] = _from_table(Weights, table["weights"], "weights")
    if isinstance(addresses := table.get("tagged_addresses"), dict):
        addresses |= {
            tag: _from_table(ServiceAddress, entry, tag) for tag, entry in addresses.items()
        }
    service: Service = _from_table(Service, {**table, "checks": checks}, "[[service]]")
    return service


def _parse_check(table: dict[str, Any]) -> Check:
    kind = CHECKS.get(str(table.pop("type", "")))
    if kind is None:
        raise ConfigError(f"[[service.check]]: type must be one of {', '.join(CHECKS)}")
    if "status" in table:
        table["status"] = Status(table["status"])
    check: Check = _from_table(kind, table, "[[service.check]]")
    return check


def _tables(value: object, name: str) -> list[dict[str, Any]]:
    if not isinstance(value, list) or not all(isinstance(entry, dict) for entry in value):
        raise ConfigError(f"write [[{name}]] for each, not {name} = ...")
    return value


def _with_overrides(value: Any, table: object, where: str) -> Any:
    """Return a copy of a value, with the fields from a table replaced."""
    return _from_table(type(value), table, where, asdict(value, recurse=False))


def _from_table(
    kind: Any, table: object, where: str, defaults: dict[str, Any] | None = None
) -> Any:
    """Build a value from a table; a table's keys are the value's fields."""
    if not isinstance(table, dict):
        raise ConfigError(f"{where} must be a table")
    names = {field.name for field in fields(kind) if field.init} - {"tuning"}
    if unknown := sorted(table.keys() - names):
        advice = _suggest_name(unknown[0], TOP_LEVEL if where == FILE else names)
        raise ConfigError(f"{where} has no setting {unknown[0]!r}; {advice}")
    for attribute in fields(kind):
        if attribute.name in table:
            _check_type(attribute, table[attribute.name], where)
        elif attribute.default is NOTHING and not defaults:
            raise ConfigError(f"{where} lacks the setting {attribute.name!r}")
    try:
        return kind(**(defaults or {}) | table)
    except (TypeError, ValueError, rumor.ConfigError) as error:
        raise ConfigError(f"{where}: {error}") from error


def _suggest_name(unknown: str, names: set[str]) -> str:
    """Return what to write instead of an unknown name."""
    listing = f"there are: {', '.join(sorted(names))}"
    if unknown in TOP_LEVEL:
        return f"if it is meant for the agent, move it above the first [table]; {listing}"
    similar = get_close_matches(OTHER_NAMES.get(unknown, unknown), names, n=1)
    return f"did you mean {similar[0]!r}?" if similar else listing


def _check_type(setting: Attribute[Any], value: object, where: str) -> None:
    kinds, description = TYPES.get(str(setting.type).removesuffix(" | None"), ((), ""))
    if setting.name in ("join", "retry_join_wan"):  # lists of addresses may be texts with commas
        kinds = (*kinds, str)
    if kinds and type(value) not in kinds:
        hint = " (seconds); addresses belong in join" if setting.name == "retry_join" else ""
        raise ConfigError(f"{where}: {setting.name} must be {description}{hint}")
