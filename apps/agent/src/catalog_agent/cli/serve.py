"""`catalog agent`: runs an agent until it receives a signal."""

from __future__ import annotations

import logging
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Final, Literal

import trio
from attrs import define, evolve, field, fields, frozen
from cyclopts import Parameter

import catalog
from catalog_agent.addresses import DEFAULT_AGENT
from catalog_agent.cli.app import version_line
from catalog_agent.cli.config_file import JOIN_SECONDS, Settings, load_settings
from catalog_agent.cli.interfaces import start_interfaces
from catalog_agent.cli.logs import start_logging
from catalog_agent.cli.memory import keep_trimming, tune_collector
from catalog_agent.cli.parameters import (
    Address,
    Addresses,
    AddressOrSocket,
    Count,
    Directory,
    Seconds,
    Seeds,
)
from catalog_agent.cli.reload import Configured
from catalog_agent.dns.settings import DnsSettings
from catalog_agent.exit_status import (
    DONE,
    FAILED,
    NO_START,
    USAGE,
    Failure,
    sentence,
)
from catalog_agent.registry import open_agent
from quorum.errors import QuorumError
from quorumkit import (
    RELOAD_SIGNALS,
    STOP_SIGNALS,
    dump_stacks_when_frozen,
    first_error,
    parse_address,
    short_collections,
    switch_threads_often,
)
from rumor import RumorError

DEV_HTTP = "127.0.0.1:8500"
LEAVE_SECONDS = 10.0
"""Time limit for leaving the cluster; a second signal cuts it short."""

log = logging.getLogger("catalog")


@Parameter(name="*")
@frozen(kw_only=True)
class Flags:
    """The settings that can be given without a configuration file.

    Args:
        dev: Run a single server in memory, for development.
        server: Run a server, which takes part in Raft.
        serverless: Run a cluster without servers: services spread by gossip, and there are no keys,
            sessions or locks.
        bootstrap_expect: The number of servers that bootstrap a new cluster together: 1, 3 or 5.
        voters_min: The expected number of voters. With fewer, a lost voter is not replaced.
        data_dir: The directory for the Raft log and registrations. Default: keep them in memory.
        bind: The address to listen on, which other agents must be able to reach.
        advertise: The address at which other agents reach this one. Set it behind NAT, or when
            binding to 0.0.0.0.
        join: The address or SRV name of an agent to join. May be repeated; only one needs to
            respond.
        secret_file: The file from `quorum secret`, which closes --bind and --bind-wan to
            unauthenticated peers.
        insecure: Allow listening beyond loopback without a secret. Anyone who can reach --bind can
            then modify the data.
        join_timeout: How long to retry the --join addresses before giving up.
        name: A name that is unique in the cluster. Default: host name and port.
        datacenter: The name of the data centre.
        cluster: The cluster name. Agents from other clusters are rejected.
        bind_wan: The address to listen on for other data centres (TCP and UDP).
        advertise_wan: Where other data centres reach this server, if not at --bind-wan.
        retry_join_wan: The WAN address of a server in another data centre. May be repeated.
        http: Serve Consul's HTTP API here, usually 127.0.0.1:8500, or unix://PATH.
        ui: Serve the web UI at /ui/ on the --http address. Enabled by default with --dev.
        dns: Serve DNS here (UDP and TCP), usually 127.0.0.1:8600.
        dns_recursor: An upstream resolver for other domains. May be repeated. Default: refuse such
            queries.
        log_json: Log one JSON object per line.
        log_level: The minimum level to log.

    """

    dev: bool = False
    server: bool = False
    serverless: bool = False
    bootstrap_expect: Count | None = None
    voters_min: Count | None = None
    data_dir: Directory | None = None
    bind: Address = DEFAULT_AGENT
    advertise: Address | None = None
    join: Seeds = ()
    secret_file: Path | None = None
    insecure: bool = False
    join_timeout: Seconds = JOIN_SECONDS
    name: str | None = None
    datacenter: str = "dc1"
    cluster: str = "default"
    bind_wan: Address | None = None
    advertise_wan: Address | None = None
    retry_join_wan: Seeds = ()
    http: AddressOrSocket | None = None
    ui: bool = False
    dns: Address | None = None
    dns_recursor: Addresses = ()
    log_json: bool = False
    log_level: Literal["debug", "info", "warning", "error"] = "info"


NO_FLAGS: Final = Flags()


def agent(*, config: Path | None = None, flags: Flags = NO_FLAGS) -> int:
    """Run an agent until SIGINT or SIGTERM.

    Raft, gossip and requests share one port (TCP and UDP). Outside loopback it needs --secret-file,
    TLS files or --insecure. TLS files, gossip keys and access control are set in the configuration
    file: see docs/production.md and docs/settings.md.

    On the first signal, a client agent leaves the cluster, while a server transfers leadership and
    stops but remains a voter. A second signal stops the agent immediately. `catalog leave` makes
    either kind of agent leave the cluster.

    To try things out: catalog agent --dev --http 127.0.0.1:8500 --dns 127.0.0.1:8600

    One of three servers: catalog agent --server --bootstrap-expect 3 --data-dir ./s1 --name s1
    --bind 127.0.0.1:8301 --join 127.0.0.1:8302 --join 127.0.0.1:8303

    Args:
        config: A TOML file of settings and services, used instead of all other flags. SIGHUP
            reloads it.

    """
    settings = configure(flags, config)
    start_logging(settings.log_level, as_json=settings.log_json)
    log.info("%s starts %s", version_line(), _summary(settings.config))
    if flags.dev and not settings.ui:
        log.info("for the web page, add --http HOST:PORT")
    tune_collector()
    switch_threads_often()
    run = Run(settings, config)
    try:
        with short_collections(), dump_stacks_when_frozen():
            trio.run(run.serve)
    except Exception as problem:
        error = first_error(problem)
        if isinstance(error, Failure):
            raise error from None
        if not isinstance(error, QuorumError | RumorError | OSError):
            raise
        status = FAILED if run.opened else NO_START
        text = sentence(error) if config else as_flags(sentence(error))
        if settings.log_json:
            log.critical("%s", text)
            return status
        raise Failure(text, status) from None
    return DONE


def _summary(config: catalog.AgentConfig) -> str:
    has_secret = config.read_secret() is not None
    features = {
        "TLS": has_secret or config.tls,
        "gossip encryption": has_secret or config.encrypt,
        "access control": config.acl.enabled,
    }
    return (
        f"{'server' if config.server else 'client agent'} {config.name} in {config.datacenter}; "
        f"data directory: {config.data_dir or 'none, all data is in memory'}; "
    ) + ", ".join(f"{name} {'on' if value else 'off'}" for name, value in features.items())


@define
class Run:
    """One agent, from its start to its end."""

    settings: Settings
    path: Path | None
    """The path of the configuration file, if there is one."""
    _configured: Configured | None = None
    """`None` until the agent has started."""
    _stop: trio.Event = field(factory=trio.Event)

    @property
    def opened(self) -> bool:
        """True once the agent has started, even if it has stopped since."""
        return self._configured is not None

    async def serve(self) -> None:
        """Run until a signal, then leave or stop; a second signal exits immediately."""
        with trio.open_signal_receiver(*STOP_SIGNALS, *RELOAD_SIGNALS) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._handle_signals, signals, nursery.cancel_scope)
                reload = None if self.path is None else self._reload
                async with open_agent(self.settings.config, reload=reload) as agent:
                    await self._run_until_stopped(agent)
                nursery.cancel_scope.cancel()

    async def _run_until_stopped(self, agent: catalog.Agent) -> None:
        leaves = self.settings.leaves
        self._configured = Configured(agent, self.settings)
        what = "leaves the cluster" if leaves else "stops it"
        log.info("%s listens on %s; SIGTERM or Ctrl-C %s", agent.name, agent.address, what)
        async with trio.open_nursery() as nursery:
            await start_interfaces(agent, self.settings, nursery)
            nursery.start_soon(self._configured.run)
            nursery.start_soon(keep_trimming)
            nursery.start_soon(self._wait_left, agent)
            await self._stop.wait()
            nursery.cancel_scope.cancel()
        if agent.left.is_set():
            return
        log.info("%s; a second signal ends the agent at once", "leaving" if leaves else "stopping")
        if not leaves:
            return
        with trio.move_on_after(LEAVE_SECONDS) as limit:
            await agent.leave()
        if limit.cancelled_caught:
            log.warning("could not leave within %g s; others will see a failure", LEAVE_SECONDS)

    async def _wait_left(self, agent: catalog.Agent) -> None:
        await agent.left.wait()
        self._stop.set()

    async def _reload(self) -> tuple[str, ...]:
        assert self.path is not None
        if self._configured is None:
            raise ValueError("the agent is still starting; try again in a moment")
        return await self._configured.apply(load_settings(self.path))

    async def _handle_signals(
        self, signals: AsyncIterator[int], everything: trio.CancelScope
    ) -> None:
        async for number in signals:
            if number in RELOAD_SIGNALS and self.path is not None:
                try:
                    log.info("reloaded: %s", "; ".join(await self._reload()))
                except (catalog.QuorumError, ValueError) as error:
                    log.error("not reloaded: %s", error)  # noqa: TRY400 - it is all there is to say
                continue
            if not self.opened or self._stop.is_set():
                everything.cancel()
            self._stop.set()


def configure(flags: Flags, file: Path | None = None) -> Settings:
    """Return the settings from the file or the flags; raise `Failure` if they are invalid."""
    if file is not None:
        return _from_file(file, flags)
    config = _from_flags(flags)
    http = flags.http or _dev_http(flags)
    if flags.ui and not http:
        raise Failure(f"--ui needs --http, for example {DEV_HTTP}", USAGE)
    return Settings(
        config,
        log_level=flags.log_level,
        log_json=flags.log_json,
        http=http,
        ui=bool(http) and (flags.ui or flags.dev),
        dns=flags.dns,
        dns_settings=DnsSettings(recursors=flags.dns_recursor),
    )


def _dev_http(flags: Flags) -> str | None:
    """Return Consul's usual HTTP address for a plain `--dev`, if it can be used."""
    if not flags.dev or flags.bind != DEFAULT_AGENT:
        return None
    try:
        socket.create_server(parse_address(DEV_HTTP)).close()
    except OSError:
        return None
    return DEV_HTTP


def _from_file(file: Path, flags: Flags) -> Settings:
    for attribute in fields(Flags):
        if getattr(flags, attribute.name) != attribute.default:
            flag = "--" + attribute.name.replace("_", "-")
            raise Failure(f"{flag} does not go with --config: write it into the file", USAGE)
    try:
        return load_settings(file)
    except ValueError as error:
        raise Failure(sentence(error), USAGE) from None


def _from_flags(flags: Flags) -> catalog.AgentConfig:
    name = flags.name or f"{socket.gethostname()}-{flags.bind.rpartition(':')[2]}"
    try:
        _check_flags(flags)
        places: dict[str, Any] = {
            "datacenter": flags.datacenter,
            "cluster": flags.cluster,
            "secret_file": flags.secret_file,
            "insecure": flags.insecure,
            "serverless": flags.serverless,
            "bind_wan": flags.bind_wan,
            "advertise_wan": flags.advertise_wan,
            "retry_join_wan": flags.retry_join_wan,
        }
        if flags.dev:
            return evolve(catalog.AgentConfig.dev(name=name, bind=flags.bind), **places)
        return catalog.AgentConfig(
            name,
            server=flags.server,
            bind=flags.bind,
            advertise=flags.advertise,
            data_dir=flags.data_dir,
            join=flags.join,
            retry_join=flags.join_timeout,
            bootstrap_expect=flags.bootstrap_expect or 0,
            autopilot=catalog.AutopilotConfig(voters_min=flags.voters_min or 0),
            **places,
        )
    except (ValueError, TypeError) as error:
        text = as_flags(sentence(error))
        raise Failure(f"{text}; see catalog agent --help", USAGE) from None


def as_flags(text: str) -> str:
    """Replace the names of settings in a message by their flags."""
    for setting in ("bootstrap_expect", "data_dir", "bind_wan", "advertise_wan", "retry_join_wan"):
        text = text.replace(setting, "--" + setting.replace("_", "-"))
    return text


def _check_flags(flags: Flags) -> None:
    """Reject conflicting flags."""
    servers = {"--bootstrap-expect": flags.bootstrap_expect, "--voters-min": flags.voters_min}
    others = {
        "--data-dir": flags.data_dir,
        "--server": flags.server,
        "--join": flags.join,
        "--advertise": flags.advertise,
    }
    if flags.dev:
        for flag, value in (servers | others).items():
            if value:
                raise ValueError(f"--dev is one server alone, in memory: leave {flag} out")
        return
    if flags.server and not flags.bootstrap_expect and not flags.data_dir:
        raise ValueError(
            "a server needs --data-dir, or else --bootstrap-expect: 1 to be alone, 3 or 5 to "
            "bootstrap a cluster with others"
        )
    for flag, value in servers.items():
        if value and not flags.server:
            raise ValueError(f"{flag} is for servers only: add --server, or leave it out")
    if flags.bind.startswith(("0.0.0.0:", "[::]:")) and not flags.advertise:
        raise ValueError(
            f"--bind {flags.bind} listens on all interfaces: "
            f"set --advertise to the address at which others reach this agent"
        )
