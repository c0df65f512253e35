"""`catalog agent --http --dns`: starts the agent's HTTP and DNS interfaces."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import partial
from importlib import import_module
from importlib.util import find_spec

import trio
from attrs import field, frozen

import catalog
from catalog.config.open_ports import dns_warnings, http_warnings
from catalog.errors import StartError
from catalog.interfaces.cli.exit_status import NO_START, Failure, sentence
from catalog.interfaces.dns.settings import DnsSettings
from catalog.interfaces.http.settings import HttpSettings
from quorumkit.addresses import format_address

__all__ = ["Interfaces", "has_http"]

log = logging.getLogger("catalog")


@frozen
class Interfaces:
    """The addresses and settings of the interfaces; an address of `None` disables one."""

    http: str | None = None
    dns: str | None = None
    dns_settings: DnsSettings = field(factory=DnsSettings)
    http_settings: HttpSettings = field(factory=HttpSettings)
    https: str | None = None
    ui: bool = False

    def check(self) -> None:
        """Import the enabled interfaces before the agent starts, because importing blocks.

        Raises:
            Failure: a required extra is not installed.

        """
        try:
            if self.http or self.https:
                import_module("catalog.interfaces.http.server")
                import_module("catalog.interfaces.http.app")
            if self.dns:
                import_module("catalog.interfaces.dns.server")
        except ModuleNotFoundError as error:
            extra = "http" if error.name in ("starlette", "hypercorn") else "dns"
            raise Failure(
                f"agent: --{extra} needs {error.name}, which is not installed: "
                f"pip install 'quorumkit[{extra}]'",
                NO_START,
            ) from None

    def warnings(self, config: catalog.AgentConfig) -> Iterator[str]:
        """Yield a warning for each port that other machines can use without authentication."""
        yield from http_warnings(config.acl, self.http, tls=False)
        if self.http_settings.tls_client_ca is None:
            yield from http_warnings(config.acl, self.https, tls=True)
        yield from dns_warnings(config.acl, self.dns, recursive=bool(self.dns_settings.recursors))

    async def start(
        self, agent: catalog.Agent, config: catalog.AgentConfig, nursery: trio.Nursery
    ) -> None:
        """Start the enabled interfaces; return when they listen.

        Raises:
            Failure: an address is in use, or is not one of this machine.

        """
        for warning in self.warnings(config):
            log.warning("%s", warning)
        binds = [one for one in (self.http, self.https and f"https://{self.https}") if one]
        try:
            if binds:
                await _start_http(agent, binds, self, config, nursery)
            if self.dns:
                await _start_dns(agent, self.dns, self.dns_settings, config.datacenter, nursery)
        except StartError as error:
            raise Failure(f"agent: {sentence(error)}", NO_START) from None


def has_http() -> bool:
    """Return whether the extra for the HTTP interface is installed."""
    return all(map(find_spec, ("starlette", "hypercorn")))


async def _start_http(
    agent: catalog.Agent,
    binds: list[str],
    interfaces: Interfaces,
    config: catalog.AgentConfig,
    nursery: trio.Nursery,
) -> None:
    from catalog.interfaces.http.app import build_app  # noqa: PLC0415 - an extra
    from catalog.interfaces.http.endpoint import Site  # noqa: PLC0415 - as above
    from catalog.interfaces.http.server import serve_http  # noqa: PLC0415 - as above

    site = Site(
        agent,
        agent.name,
        config.datacenter,
        config.acl.default_policy,
        ui=interfaces.ui,
        dns_domain=interfaces.dns_settings.domain,
    )
    serve = partial(serve_http, settings=interfaces.http_settings)
    address = await nursery.start(serve, build_app(site), *binds)
    if site.ui and address[1]:
        scheme = "http" if interfaces.http else "https"
        log.info("the web page is at %s://%s/ui/", scheme, format_address(address))


async def _start_dns(
    agent: catalog.Agent,
    bind: str,
    settings: DnsSettings,
    datacenter: str,
    nursery: trio.Nursery,
) -> None:
    from catalog.interfaces.dns.server import serve_dns  # noqa: PLC0415 - an extra

    serve = partial(serve_dns, datacenter=datacenter, settings=settings)
    await nursery.start(serve, agent.for_dns, bind)
