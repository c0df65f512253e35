"""The settings of `quorum.serve`, from its arguments, the environment and a TOML file.

    name = "n1"
    cluster = "shop"
    data_dir = "/var/lib/shop"
    secret_file = "/etc/shop/site.key"

    [members]                   # the first members of the cluster
    n1 = "10.0.0.1:8300"
    n2 = "10.0.0.2:8300"
    n3 = "10.0.0.3:8300"

    [raft]                      # fields of `Config`
    heartbeat = 0.05

    [tls]                       # fields of `Tls`, instead of a secret
    ca = "/etc/shop/ca.pem"
    cert = "/etc/shop/n1.pem"
    key = "/etc/shop/n1.key"

Environment variables such as `QUORUM_NAME=n1` or `QUORUM_RAFT_HEARTBEAT=0.1` override the file, so
all servers can share one file and differ in a single variable. Arguments override both.

The package also acts on the settings: it creates the storage and the links, and decides whether a
server bootstraps a cluster or joins one.

This module is provisional, and may change in any release.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final, TypedDict

from attrs import Attribute, field, frozen
from attrs.converters import to_bool

from quorum._config import Config
from quorum._core.events import Recovered
from quorum._core.log import Log
from quorum._core.messages import Members, NodeId, check_name
from quorum._server.server import Server
from quorum._variables import PREFIX
from quorum.errors import ConfigError
from quorum.net._addresses import is_local
from quorum.net._tcp import TcpLinks
from quorum.net._tls import BaseTls, Tls, choose_tls
from quorum.settings._joining import Joiner, check_seeds
from quorum.storage._bootstrap import is_bootstrap_requested, is_new, remove_init_file
from quorum.storage._disk import RealDisk
from quorum.storage._journal_files import first_segment_header
from quorum.storage._journal_storage import JournalStorage
from quorumkit._net.addresses import (
    WILDCARDS,
    Address,
    address_list,
    format_address,
    is_ip_address,
    is_localhost,
    parse_address,
)
from quorumkit._net.listeners import wildcard_host
from quorumkit._settings import from_table, read, refuse_unknown
from quorumkit._tls.secret import FILE_VARIABLE, SECRET_VARIABLE

__all__ = ["Parts", "Settings", "load_settings"]

TABLES: Final[Mapping[str, Any]] = {"raft": Config, "tls": Tls}
"""The class for each table of the settings file."""

STANDALONE_NAME: Final = "n1"
STANDALONE_ADDRESS: Final = "127.0.0.1:0"
"""The name and the stored address of a server that is a cluster by itself, and has no port."""


class Parts(TypedDict):
    """The arguments of `open_server` other than the name and the state machine."""

    storage: JournalStorage
    links: TcpLinks
    config: Config


def parse_members(value: Mapping[NodeId, str] | str) -> dict[NodeId, str]:
    """Return the addresses by name, from a table or a string like `n1=host:port,n2=host:port`."""
    if isinstance(value, str):
        pairs = [
            (name.strip(), address.strip())
            for name, _, address in (part.partition("=") for part in address_list(value))
        ]
        if len(dict(pairs)) < len(pairs):
            raise ConfigError(
                f"members is {value!r}, which repeats a name: give each server its own"
            )
        return dict(pairs)
    if not isinstance(value, Mapping):
        raise ConfigError(
            f"members is {value!r:.100}, must be a table with a name and an address in each line, "
            f'such as n1 = "10.0.0.1:8300"'
        )
    return dict(value)


def _parse_data_dir(value: str | Path) -> Path:
    if value == "":  # as from an unset variable; `Path` would take the working directory
        raise ConfigError("data_dir is empty, must be the path of this server's own directory")
    return Path(value).expanduser()


def _parse_seeds(value: str | Iterable[str] | None) -> tuple[str, ...]:
    if value is None or value == ():
        return ()
    if not (seeds := address_list(value)):  # as from an unset variable, which must not bootstrap
        raise ConfigError("join is empty, must be host:port of a server of the cluster")
    for seed in seeds:
        _parse_address(str(seed).rpartition("=")[2], "join")
    return seeds


def _parse_insecure(value: str | int) -> bool:
    try:
        return to_bool(value or False)
    except ValueError:
        raise ConfigError(f"insecure is {value!r}, must be true or false, or 1 or 0") from None


def _check_text(_: Settings, attribute: Attribute[str], value: object) -> None:
    if not isinstance(value, str) or not value:
        raise ConfigError(f"{attribute.name} is {value!r}, must be a string, and not empty")


@frozen(kw_only=True)
class Settings:
    """One server's settings. Raises `ConfigError` if any is invalid."""

    name: NodeId = field(validator=_check_text)
    """The server's name, which is unique in its cluster."""
    cluster: str = field(validator=_check_text)
    """The cluster name. Servers from other clusters are rejected."""
    data_dir: Path = field(converter=_parse_data_dir)
    """The directory for this server's journal and snapshots, which must contain nothing else."""
    members: Mapping[NodeId, str] = field(factory=dict, converter=parse_members)
    """The initial members and their addresses (`host:port`).

    After bootstrap, each server advertises its own address. Never change the names. A server that
    is not listed waits to be added (`Server.add_member`).
    """
    bind: str | None = field()
    """The `host:port` to listen on. Defaults to this server's address in `members`.

    If that address uses a host name other than `localhost`, the server listens on all interfaces at
    that port. The name tells peers how to reach the server, but locally it may resolve to loopback,
    to an old address, or not at all. With None, the server opens no port.
    """
    raft: Config = field(factory=Config)
    tls: Tls | None = None
    secret: str | None = field(default=None, repr=False)
    """The output of `quorum secret`, which is used instead of `tls`."""
    secret_file: str | Path | None = None
    """A file containing the secret."""
    insecure: bool = field(default=False, converter=_parse_insecure)
    """Allow listening on a non-loopback address without a secret or `tls`."""
    join: tuple[str, ...] = field(default=(), converter=_parse_seeds)
    """Addresses (`host:port`) of servers in the cluster to join; may include this server."""

    @bind.default
    def _default_bind(self) -> str:
        own = self.members.get(self.name, "")
        try:
            host, port = parse_address(str(own))
        except ValueError:
            return own  # it is checked later, with a message that names the setting
        is_fixed = is_ip_address(host) or is_localhost(host)
        return own if is_fixed else format_address((wildcard_host(), port))

    def __attrs_post_init__(self) -> None:
        if self.bind == "" and self.name not in self.members:
            raise ConfigError(
                f"bind is missing, and {self.name} is not among the members "
                f"({', '.join(self.members) or 'none'}): correct the name, or say host:port on a "
                f"server that is added later"
            )
        _check_addresses(self.members)
        self._bind_address()
        for name in (self.name, *self.members):
            try:
                check_name(name)
            except ValueError as error:
                raise ConfigError(str(error)) from None

    def _bind_address(self) -> Address | None:
        return None if self.bind is None else _parse_address(self.bind, "bind")

    def parts(self, *, await_initial_voters: bool = False) -> Parts:
        """Return new arguments for `open_server`; see `TcpLinks`. No file is opened yet."""
        storage = _CheckedJournal(self, self._initial_members())
        links = TcpLinks(
            self.name,
            self.cluster,
            bind=self._bind_address(),
            addresses=self.members,
            config=self.raft,
            tls=self.tls,
            secret=self.secret,
            secret_file=self.secret_file,
            await_initial_voters=await_initial_voters,
        )
        return Parts(storage=storage, links=links, config=self.raft)

    def _initial_members(self) -> Members | None:
        """Return the members with which this server bootstraps a cluster, if it does."""
        if self.name in self.members and not self.join:
            return Members(voters=tuple(self.members), addresses=tuple(self.members.items()))
        if is_bootstrap_requested(self.data_dir):
            address = self.members.get(self.name, self.bind or STANDALONE_ADDRESS)
            return Members(voters=(self.name,), addresses=((self.name, address),))
        return None

    async def check_cluster(self) -> None:
        """Raise `ConfigError` if the server would have no cluster. Call this before `parts`."""
        if self.join:
            is_requested = is_bootstrap_requested(self.data_dir)
            if is_requested and await check_seeds(self.join, _tls_of(self), Members()):
                remove_init_file(self.data_dir)  # a cluster exists already
        # A server that was given a name may wait to be added.
        elif self.name == self.bind and is_new(self.data_dir) and self._initial_members() is None:
            raise ConfigError(
                f"this server has not started, because {self.data_dir} has no data, and no "
                f"cluster is given. To add it to a cluster, give it `join`. To bootstrap a new "
                f"cluster, run `quorum init {self.data_dir}` once, on one machine only"
            )

    async def join_cluster(self, server: Server, links: TcpLinks) -> None:
        """Join the cluster if `join` is set. Run as a background task while the server runs."""
        remove_init_file(self.data_dir)  # the journal has the initial voter now
        await Joiner(server, links, self.join).run()

    def check_protection(self) -> None:
        """Raise `ConfigError` if the port would be exposed unauthenticated without `insecure`."""
        has_secret = bool(_secret_settings(self.secret, self.secret_file))
        is_allowed = has_secret or self.tls is not None or self.insecure
        if self.bind and not (is_allowed or is_local(parse_address(self.bind))):
            raise ConfigError(
                f"this server has not started, because {self.bind} is outside loopback, and any "
                f"program that reaches it could read and change the data and the members. Give "
                f"the cluster's secret to all servers and clients: `--secret-file site.key`, "
                f"`secret_file='site.key'` or QUORUM_SECRET_FILE=site.key. For a new cluster, make "
                f"one with `quorum secret > site.key`. If you trust the whole network, or the "
                f"cluster already runs without a secret, use `--insecure`, `insecure=True` or "
                f"QUORUM_INSECURE=1"
            )


class _CheckedJournal(JournalStorage):
    """Refuses to load data that conflicts with a running cluster, so its server answers nothing."""

    def __init__(self, settings: Settings, initial_members: Members | None) -> None:
        super().__init__(
            settings.data_dir,
            name=settings.name,
            cluster=settings.cluster,
            members=initial_members,
        )
        self._settings = settings

    async def load(self) -> Recovered:
        """See `JournalStorage.load`. Also raises the errors of `check_seeds`."""
        settings = self._settings
        loaded = await super().load()
        log = Log(loaded.mark, loaded.entries, loaded.base_term)
        if settings.join and log.is_bootstrapped:
            await check_seeds(settings.join, _tls_of(settings), log.members, settings.data_dir)
        return loaded


def _tls_of(settings: Settings) -> BaseTls | None:
    return choose_tls(settings.tls, settings.secret, settings.secret_file)


def load_settings(
    file: str | Path | None = None, *, default_cluster: str = "", **given: Any
) -> Settings:
    """Load settings from non-None arguments, the environment and the file, in priority order.

    A server with an empty directory bootstraps a cluster after `quorum init`, or if it is one of
    the `members` and has no `join`. On loopback, so does a server with no name, `members` or
    `join`.

    Raises:
        ConfigError: a setting is missing, unknown or invalid. The message names the sources, the
            setting and its valid values.

    """
    loaded, source = read(file, PREFIX, tables=TABLES, error=ConfigError)
    loaded.pop("servers", None)  # that variable is for clients
    if isinstance(given.get("raft"), Config):  # it replaces the table, which may hold a mistake
        from_table(Config, loaded.get("raft", {}), f"{source}: raft", error=ConfigError)
    loaded |= _secret_settings(given.get("secret"), given.get("secret_file"))
    for name, value in given.items():
        if isinstance(value, dict) and name in TABLES:
            loaded[name] = loaded.get(name, {}) | value
        elif value is not None:
            loaded[name] = value
    for name, kind in TABLES.items():
        if name in loaded and not isinstance(loaded[name], kind):
            loaded[name] = from_table(kind, loaded[name], f"{source}: {name}", error=ConfigError)
    where = f"the arguments, {source}"
    refuse_unknown(Settings, loaded, where, error=ConfigError)  # a typo may explain a missing one
    loaded.setdefault("cluster", default_cluster)
    if "name" not in loaded and "data_dir" in loaded:
        loaded = _defaults_without_name(loaded) | loaded
    needs_no_members = "bind" in loaded or "join" in loaded
    for name in ("data_dir", "name") if needs_no_members else ("data_dir", "members", "name"):
        if name not in loaded:
            raise ConfigError(
                f"{name} is missing: give it as an argument, or set {PREFIX}{name.upper()}"
            )
    settings: Settings = from_table(Settings, loaded, where, error=ConfigError)
    return settings


def _secret_settings(secret: str | None, file: str | Path | None) -> dict[str, Any]:
    """Return both forms of the secret from one source, so that either replaces the other one."""
    if secret is None and file is None:
        secret = os.environ.get(SECRET_VARIABLE)
        file = os.environ.get(FILE_VARIABLE)
    return {} if secret is None and file is None else {"secret": secret, "secret_file": file}


def _defaults_without_name(loaded: Mapping[str, Any]) -> dict[str, Any]:
    """Return the name of a server that was given none, and the defaults that go with it."""
    data_dir = _parse_data_dir(loaded["data_dir"])
    bind = loaded.get("bind", STANDALONE_ADDRESS)
    header = first_segment_header(RealDisk(), data_dir)
    members = parse_members(loaded.get("members", {}))
    listed = next((name for name, at in members.items() if at == loaded.get("bind")), None)
    if listed and (header is None or header.node in members):
        return {"name": listed}  # so the storage refuses a copy of another member's directory
    if "members" in loaded and "join" not in loaded:
        return {"name": header.node} if header else {}
    if "join" in loaded and "bind" not in loaded:
        raise ConfigError("bind is missing: give a server with `join` its own host:port")
    if header is not None:
        return {"name": header.node, "bind": None}
    host, port = _parse_address(bind, "bind")
    is_unique = host not in WILDCARDS and port != 0
    if "join" not in loaded and is_local((host, port)):
        return {"name": STANDALONE_NAME, "members": {STANDALONE_NAME: bind}, "bind": None}
    if not is_unique and "join" in loaded:
        raise ConfigError(
            f"name is missing, and {bind} does not tell this server from others: give it a name, "
            f"or listen on the address at which the others reach it"
        )
    if not is_unique and is_bootstrap_requested(data_dir):
        return {"name": STANDALONE_NAME}
    return {"name": bind}  # so it is the same member with an empty disk


def _check_addresses(members: Mapping[NodeId, str]) -> None:
    names: dict[Address, NodeId] = {}
    for name, text in members.items():
        address = _parse_address(text, f"members.{name}")
        if address[0] in WILDCARDS and len(members) > 1:
            raise ConfigError(
                f"members.{name} is {text}, which the other servers cannot dial: write the address "
                f"at which they reach it, and give {text} as `bind`"
            )
        if (other := names.setdefault(address, name)) != name:
            raise ConfigError(
                f"members.{other} and members.{name} are both {text}: each server needs an "
                f"address of its own"
            )


def _parse_address(text: str, setting: str) -> Address:
    try:
        return parse_address(str(text))
    except ValueError as error:
        raise ConfigError(f"{setting} must be host:port: {error}") from error
