"""`catalog agent --http --dns`: starts the agent's HTTP and DNS interfaces."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import partial

import trio

import catalog
from catalog import AccessConfig, StartError
from catalog.lowlevel import if_reachable
from catalog_agent.addresses import UNIX
from catalog_agent.cli.config_file import Settings
from catalog_agent.dns.token import for_dns
from catalog_agent.exit_status import NO_START, Failure, sentence
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from catalog_agent.http.server import serve_http
from quorumkit import Certificates, format_address

log = logging.getLogger("catalog")


def interface_warnings(settings: Settings) -> Iterator[str]:
    """Yield a warning for each port that other machines can use without authentication."""
    acl = settings.config.acl
    yield from _http_warnings(acl, settings.http, tls=False)
    if settings.http_settings.tls_client_ca is None:
        yield from _http_warnings(acl, settings.https, tls=True)
    yield from _dns_warnings(acl, settings.dns, recursive=bool(settings.dns_settings.recursors))


async def start_interfaces(agent: catalog.Agent, settings: Settings, nursery: trio.Nursery) -> None:
    """Start the enabled interfaces; return when they listen.

    Raises:
        Failure: an address is in use, or is not one of this machine.

    """
    for warning in interface_warnings(settings):
        log.warning("%s", warning)
    binds = [
        address
        for address in (settings.http, settings.https and f"https://{settings.https}")
        if address
    ]
    try:
        dns = None
        if settings.dns:
            dns = await _start_dns(agent, settings.dns, settings, nursery)
        if binds:
            await _start_http(agent, binds, settings, dns, nursery)
    except StartError as error:
        raise Failure(sentence(error), NO_START) from None


async def _start_http(
    agent: catalog.Agent,
    binds: list[str],
    settings: Settings,
    dns_address: tuple[str, int] | None,
    nursery: trio.Nursery,
) -> None:
    config = settings.config
    http = settings.http_settings
    site = Site(
        agent,
        agent.name,
        config.datacenter,
        config.acl.default_policy,
        ui=settings.ui,
        dns_domain=settings.dns_settings.domain,
        dns_address=dns_address,
    )
    serve = partial(serve_http, settings=http)
    address = await nursery.start(serve, build_app(site), *binds)
    if settings.https and http.tls_cert and http.tls_key:
        files = http.tls_cert, http.tls_key, http.tls_client_ca
        agent.node.certificates.watch("HTTPS", Certificates(*files))
    if site.ui and address[1]:
        scheme = "http" if settings.http else "https"
        log.info("the web page is at %s://%s/ui/", scheme, format_address(address))


async def _start_dns(
    agent: catalog.Agent, bind: str, settings: Settings, nursery: trio.Nursery
) -> tuple[str, int]:
    from catalog_agent.dns.server import serve_dns  # noqa: PLC0415 - only with --dns

    serve = partial(
        serve_dns, datacenter=settings.config.datacenter, settings=settings.dns_settings
    )
    address: tuple[str, int] = await nursery.start(serve, for_dns(agent), bind)
    return address


def _http_warnings(acl: AccessConfig, bind: str | None, *, tls: bool) -> Iterator[str]:
    """Yield the warnings about an HTTP or HTTPS port that requires no client certificates."""
    if bind and bind.startswith(UNIX):
        return
    name = "https" if tls else "http"
    if remedy := _to_require_tokens(acl):
        other = "set tls_client_ca in [http_settings]" if tls else "listen on 127.0.0.1"
        yield from if_reachable(name, bind, f"they need no token: {remedy}, or {other}")
    elif not tls:
        yield from if_reachable(name, bind, "their tokens are not encrypted: set https instead")


def _dns_warnings(acl: AccessConfig, bind: str | None, *, recursive: bool) -> Iterator[str]:
    """Yield the warnings about a DNS port. Its clients cannot present tokens of their own."""
    if remedy := _to_require_tokens(acl):
        risk = f"they can look up services and nodes: {remedy}, or listen on 127.0.0.1"
        yield from if_reachable("dns", bind, risk)
    if recursive:
        risk = "they can use it as a resolver: remove recursors, or listen on 127.0.0.1"
        yield from if_reachable("dns", bind, risk)


def _to_require_tokens(acl: AccessConfig) -> str:
    """Return the change after which each client needs a token; empty: none is needed."""
    if not acl.enabled or acl.default_policy != "deny":
        return 'set enabled = true and default_policy = "deny" in [acl]'
    if acl.report_only:
        return "run `catalog acl mode enforce`, and set report_only = false in [acl]"
    return "remove the token default from [acl]" if acl.default else ""
