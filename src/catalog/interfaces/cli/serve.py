"""`catalog agent`: runs an agent until it receives a signal."""

from __future__ import annotations

import argparse
import logging
import signal
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import trio
from attrs import define, evolve, field

import catalog
from catalog.interfaces.cli.arguments import parse, version_line
from catalog.interfaces.cli.config_file import Settings, load_settings
from catalog.interfaces.cli.exit_status import (
    DONE,
    FAILED,
    NO_START,
    USAGE,
    Failure,
    sentence,
)
from catalog.interfaces.cli.interfaces import Interfaces, has_http
from catalog.interfaces.cli.logs import start_logging
from catalog.interfaces.cli.memory import keep_trimming, tune_collector
from catalog.interfaces.cli.parser import DEFAULT_AGENT
from catalog.interfaces.cli.reload import Configured
from catalog.interfaces.dns.settings import DnsSettings
from quorum.errors import QuorumError
from quorumkit.addresses import parse_address
from quorumkit.errors import first_error
from rumor.errors import RumorError

__all__ = ["configure", "run"]

DEV_HTTP = "127.0.0.1:8500"
LEAVE_SECONDS = 10.0
"""Time limit for leaving the cluster; a second signal cuts it short."""

log = logging.getLogger("catalog")


def run(options: argparse.Namespace) -> int:
    """Run an agent until SIGINT or SIGTERM; return the exit status."""
    settings = configure(options)
    start_logging(settings.log_level, as_json=settings.log_json)
    log.info("%s starts %s", version_line(), _summary(settings.config))
    interfaces = Interfaces(
        settings.http,
        settings.dns,
        settings.dns_settings,
        settings.http_settings,
        settings.https,
        settings.ui,
    )
    interfaces.check()
    if options.dev and not settings.ui:
        log.info("for the web page, add --http HOST:PORT (extra: http)")
    tune_collector()
    run = Run(settings, options.config, interfaces)
    try:
        trio.run(run.serve)
    except Exception as problem:
        error = first_error(problem)
        if isinstance(error, Failure):
            raise error from None
        if not isinstance(error, catalog.CatalogError | QuorumError | RumorError | OSError):
            raise
        status = FAILED if run.opened else NO_START
        text = sentence(error) if options.config else as_flags(sentence(error))
        if settings.log_json:
            log.critical("%s", text)
            return status
        raise Failure(f"agent: {text}", status) from None
    return DONE


def _summary(config: catalog.AgentConfig) -> str:
    features = {
        "TLS": config.tls_cert,
        "gossip encryption": config.encrypt,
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
    interfaces: Interfaces
    _configured: Configured | None = None
    """`None` until the agent has started."""
    _stop: trio.Event = field(factory=trio.Event)

    @property
    def opened(self) -> bool:
        """True once the agent has started, even if it has stopped since."""
        return self._configured is not None

    async def serve(self) -> None:
        """Run until a signal, then leave or stop; a second signal ends it at once."""
        numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        with trio.open_signal_receiver(*numbers) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._handle_signals, signals, nursery.cancel_scope)
                reload = None if self.path is None else self._reload
                async with catalog.open_catalog(self.settings.config, reload=reload) as agent:
                    await self._stay(agent)
                nursery.cancel_scope.cancel()

    async def _stay(self, agent: catalog.Agent) -> None:
        config = self.settings.config
        self._configured = Configured(agent, self.settings)
        what = "leaves the cluster" if config.leaves else "stops it"
        log.info("%s listens on %s; SIGTERM or Ctrl-C %s", agent.name, agent.address, what)
        async with trio.open_nursery() as nursery:
            await self.interfaces.start(agent, config, nursery)
            nursery.start_soon(self._configured.run)
            nursery.start_soon(keep_trimming)
            nursery.start_soon(self._wait_left, agent)
            await self._stop.wait()
            nursery.cancel_scope.cancel()
        if agent.left.is_set():
            return
        log.info(
            "%s; a second signal ends the agent at once", "leaving" if config.leaves else "stopping"
        )
        with trio.move_on_after(LEAVE_SECONDS) as limit:
            await (agent.leave() if config.leaves else agent.hand_over())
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
            if number == signal.SIGHUP and self.path is not None:
                try:
                    log.info("reloaded: %s", "; ".join(await self._reload()))
                except (catalog.CatalogError, ValueError) as error:
                    log.error("not reloaded: %s", error)  # noqa: TRY400 - it is all there is to say
                continue
            if not self.opened or self._stop.is_set():
                everything.cancel()
            self._stop.set()


def configure(options: argparse.Namespace) -> Settings:
    """Return the settings from the file or the flags; raise `Failure` if they are invalid."""
    if options.config is not None:
        return _from_file(options)
    config = _from_flags(options)
    http = options.http or _dev_http(options)
    if options.ui and not http:
        raise Failure(f"agent: --ui needs --http, for example {DEV_HTTP}", USAGE)
    return Settings(
        config,
        log_level=options.log_level,
        log_json=options.log_json,
        http=http,
        ui=bool(http) and (options.ui or options.dev),
        dns=options.dns,
        dns_settings=DnsSettings(recursors=options.dns_recursor),
    )


def _dev_http(options: argparse.Namespace) -> str | None:
    """Return Consul's usual HTTP address for a plain `--dev`, if it can be used."""
    if not options.dev or options.bind != DEFAULT_AGENT or not has_http():
        return None
    try:
        socket.create_server(parse_address(DEV_HTTP)).close()
    except OSError:
        return None
    return DEV_HTTP


def _from_file(options: argparse.Namespace) -> Settings:
    usual = vars(parse(["agent", "--config", str(options.config)]))
    for name, value in vars(options).items():
        if value != usual[name]:
            flag = "--" + name.replace("_", "-")
            raise Failure(f"agent: {flag} does not go with --config: write it into the file", USAGE)
    try:
        return load_settings(options.config)
    except ValueError as error:
        raise Failure(f"agent: {sentence(error)}", USAGE) from None


def _from_flags(options: argparse.Namespace) -> catalog.AgentConfig:
    name = options.name or f"{socket.gethostname()}-{options.bind.rpartition(':')[2]}"
    try:
        _check_flags(options)
        places: dict[str, Any] = {
            "datacenter": options.datacenter,
            "cluster": options.cluster,
            "serverless": options.serverless,
            "bind_wan": options.bind_wan,
            "advertise_wan": options.advertise_wan,
            "retry_join_wan": tuple(options.retry_join_wan),
        }
        if options.dev:
            return evolve(catalog.AgentConfig.dev(name=name, bind=options.bind), **places)
        return catalog.AgentConfig(
            name,
            server=options.server,
            bind=options.bind,
            advertise=options.advertise,
            data_dir=options.data_dir,
            join=tuple(options.join),
            retry_join=options.join_timeout,
            bootstrap_expect=options.bootstrap_expect or 0,
            **places,
        )
    except (ValueError, TypeError) as error:
        text = as_flags(sentence(error))
        raise Failure(f"agent: {text}; see catalog agent --help", USAGE) from None


def as_flags(text: str) -> str:
    """Replace the names of settings in a message by their flags."""
    for setting in ("bootstrap_expect", "data_dir", "bind_wan", "advertise_wan", "retry_join_wan"):
        text = text.replace(setting, "--" + setting.replace("_", "-"))
    return text


def _check_flags(options: argparse.Namespace) -> None:
    """Reject conflicting flags."""
    servers = {"--bootstrap-expect": options.bootstrap_expect, "--data-dir": options.data_dir}
    others = {"--server": options.server, "--join": options.join, "--advertise": options.advertise}
    if options.dev:
        for flag, value in (servers | others).items():
            if value:
                raise ValueError(f"--dev is one server alone, in memory: leave {flag} out")
        return
    if options.server and not options.bootstrap_expect and not options.data_dir:
        raise ValueError(
            "a server needs --data-dir, or else --bootstrap-expect: 1 to be alone, 3 or 5 to "
            "found a cluster with others"
        )
    if options.bootstrap_expect and not options.server:
        raise ValueError("--bootstrap-expect is for servers only: add --server, or leave it out")
    if options.bind.startswith(("0.0.0.0:", "[::]:")) and not options.advertise:
        raise ValueError(
            f"--bind {options.bind} listens on all interfaces: "
            f"set --advertise to the address at which others reach this agent"
        )
