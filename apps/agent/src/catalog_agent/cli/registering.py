"""`catalog services` and `maint`: registration, draining and maintenance mode."""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

import trio
from cyclopts import App

import catalog
from catalog import HttpCheck, Service, TcpCheck, TtlCheck
from catalog.lowlevel import Registrar
from catalog.parts import Check, KeptServices, Overrides
from catalog_agent.cli.config_file import load_services
from catalog_agent.cli.connection import ANYWHERE, LOCAL, Anywhere, Local
from catalog_agent.cli.output import Table
from catalog_agent.cli.parameters import Address, Index, Name, Names, Pairs, Seconds, at_most_one
from catalog_agent.exit_status import USAGE, Failure, sentence

SERVERS_SECONDS: Final = 3.0
"""How long a list waits for the servers' part. The agent's own part must not depend on them."""

services = App(name="services", help="List, register, deregister and drain services.")


@services.default
@services.command(name="list")
async def list_services(*, via: Anywhere = ANYWHERE) -> None:
    """List the services with their tags (the default)."""
    async with via.connect(filtered=True) as client:
        found = dict(sorted((await client.services()).items()))
    rows = [(name, " ".join(tags)) for name, tags in found.items()]
    via.show(found, Table(("service", "tags"), rows, "no services are registered"))


@services.command
async def register(
    name: str = "",
    /,
    *,
    file: Path | None = None,
    id: str = "",
    address: str = "",
    port: Index = 0,
    replication: Literal["raft", "gossip"] = "raft",
    tag: Names = (),
    meta: Pairs = (),
    ttl: Seconds | None = None,
    http: str | None = None,
    tcp: Address | None = None,
    interval: Seconds = 10.0,
    via: Local = LOCAL,
) -> None:
    """Register a service with the agent, which checks it and keeps it across restarts.

    For example: catalog services register web --port 8080 --http http://127.0.0.1:8080/health

    Args:
        file: Read [[service]] tables from this TOML file instead of using flags. The format is the
            same as in the agent's configuration.
        id: The instance's ID. Default: the name.
        address: The instance's host. Default: the node's.
        port: The instance's port.
        replication: raft is consistent; gossip works without servers.
        tag: A tag. May be repeated.
        meta: A metadata entry. May be repeated.
        ttl: Add a check that expects heartbeats within this time.
        http: Add a check that passes while this URL returns 2xx.
        tcp: Add a check that passes while this address accepts connections.
        interval: The time between checks.

    """
    at_most_one(ttl=ttl, http=http, tcp=tcp)
    has_flags = any((id, address, port, tag, meta, ttl, http, tcp, replication != "raft"))
    if bool(name) == bool(file) or (file and has_flags):
        raise Failure("give a name and flags, or only --file with the whole definition", USAGE)
    try:
        if file is not None:
            described = load_services(file)
        else:
            service = Service(
                name,
                id=id or name,
                address=address,
                port=port,
                tags=tag,
                meta=dict(pair.split("=", 1) for pair in meta),
                checks=_checks(ttl, http, tcp, interval),
                replication=replication,
            )
            described = (service,)
    except (TypeError, ValueError) as error:
        raise Failure(sentence(error), USAGE) from None
    async with via.connect(one_agent=True) as client:
        done = [
            {"id": definition.id, "index": await client.call(Registrar.register, definition)}
            for definition in described
        ]
    via.show(done, *(f"{result['id']} is registered at index {result['index']}" for result in done))


@services.command
async def deregister(id: str, /, *, via: Local = LOCAL) -> None:
    """Remove a service from the agent, or an instance without an agent by its ID or NODE/ID."""
    async with via.connect(one_agent=True) as client:
        _show_change(via, id, "is deregistered", await client.deregister(id))


@services.command
async def drain(id: Name = "", /, *, via: Local = LOCAL) -> None:
    """Stop sending new clients to a service. Without an ID, list what operators have drained."""
    async with via.connect(filtered=not id, one_agent=True) as client:
        if id:
            _show_change(via, id, "is draining", await client.drain(id))
            return
        found = await _overrides(client)
    names = [name for name, overrides in found.items() if overrides.is_draining]
    rows = [(name,) for name in names]
    via.show([{"service": name} for name in names], Table(("service",), rows, "nothing is drained"))


@services.command
async def undrain(id: str, /, *, via: Local = LOCAL) -> None:
    """Resume sending new clients to a service."""
    async with via.connect(one_agent=True) as client:
        _show_change(via, id, "is no longer draining", await client.drain(id, terminating=False))


async def maint(
    *,
    enable: bool = False,
    disable: bool = False,
    service: Name = "",
    reason: str = "",
    via: Local = LOCAL,
) -> None:
    """Show or set the maintenance mode of the node or a service.

    Args:
        enable: Enable maintenance mode.
        disable: Disable maintenance mode.
        service: The ID of a service, or NODE/ID of an instance without an agent. Default: the
            whole node.
        reason: The reason, which is shown in lookups.

    """
    at_most_one(enable=enable, disable=disable)
    if reason and not enable and not disable:
        raise Failure("--reason needs --enable", USAGE)
    async with via.connect(filtered=True, one_agent=True) as client:
        if not enable and not disable:
            await _list_maintenance(client, service, via)
            return
        index = await client.maintain(service, enable=enable, reason=reason)
    text = f"{service or 'the node'} is {'in' if enable else 'out of'} maintenance"
    via.show(
        {"service": service, "enabled": enable, "index": index}, f"{text}, as of index {index}"
    )


async def _list_maintenance(client: catalog.Catalog, service: str, via: Local) -> None:
    found = {
        check.service.id if check.service else "": check.state.notes
        for check in await client.call(Registrar.checks)
        if check.state.kind == "maintenance"
        and (not service or check.service is None or check.service.id == service)
    }
    for name, overrides in (await _overrides(client, service)).items():
        if overrides.maintenance is not None:
            found.setdefault(name, overrides.maintenance)
    rows = [(name or "(the node)", reason) for name, reason in found.items()]
    subject = f"no service with the ID {service}" if service else "nothing"
    via.show(
        [{"service": name, "reason": reason} for name, reason in found.items()],
        Table(("service", "reason"), rows, f"{subject} is in maintenance"),
    )


async def _overrides(client: catalog.Catalog, service_id: str = "") -> dict[str, Overrides]:
    """Return the overrides of the agent's services by ID, and of kept instances by NODE/ID.

    Those of absent instances are included, because the next provider would inherit them.
    """
    found: dict[str, Overrides] = {}
    with suppress(catalog.ProtocolError):  # an agent of 0.11 cannot list them
        own = await client.call(Registrar.list_overrides)
        found = {name: overrides for name, overrides in own.items() if service_id in ("", name)}
    with trio.move_on_after(SERVERS_SECONDS), suppress(catalog.Unavailable):
        with suppress(catalog.ProtocolError, catalog.ServersNeeded):  # they keep no instances
            found |= await client.read(KeptServices.list_overrides, service_id)
        return found
    sys.stderr.write("catalog: no leader answers, so instances without an agent are not listed\n")
    return found


def _checks(ttl: float | None, http: str | None, tcp: str | None, interval: float) -> list[Check]:
    if ttl is not None:
        return [TtlCheck(ttl)]
    if http is not None:
        return [HttpCheck(http, interval=interval)]
    return [] if tcp is None else [TcpCheck(tcp, interval=interval)]


def _show_change(via: Local, id: str, what: str, index: int) -> None:
    via.show({"id": id, "index": index}, f"{id} {what}, as of index {index}")
