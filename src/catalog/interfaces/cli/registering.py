"""`catalog services` and `maint`: registration, draining and maintenance mode."""

from __future__ import annotations

import argparse

import catalog
from catalog.features.local.requests import LocalChecks
from catalog.features.services.checks import Check, HttpCheck, TcpCheck, TtlCheck
from catalog.features.services.values import Service
from catalog.interfaces.cli.asking import ask
from catalog.interfaces.cli.exit_status import USAGE, Failure, sentence
from catalog.interfaces.cli.output import print_json, print_table, say

__all__ = ["run"]


def run(options: argparse.Namespace) -> None:
    """Run the command."""
    if options.command == "maint":
        ask(_maintain if options.enable or options.disable else _list_maintenance, options)
        return
    match options.verb:
        case None | "list":
            ask(services, options)
        case "register":
            options.services = _described(options)
            ask(_register, options)
        case _:
            ask(_change, options)


async def services(client: catalog.Catalog, options: argparse.Namespace) -> None:
    """List the services with their tags."""
    found = dict(sorted((await client.services()).items()))
    if options.json:
        print_json({name: list(tags) for name, tags in found.items()})
    elif not found:
        say("no services are registered")
    else:
        print_table(("service", "tags"), [(name, " ".join(tags)) for name, tags in found.items()])


def _described(options: argparse.Namespace) -> tuple[Service, ...]:
    """Return the services that the flags or a file describe."""
    from catalog.interfaces.cli.config_file import load_services  # noqa: PLC0415 - slow import

    try:
        if options.file is not None:
            if options.name:
                raise Failure(
                    "services register: give a name, or --file with the whole definition", USAGE
                )
            return load_services(options.file)
        if not options.name:
            raise Failure("services register: give a name, or --file", USAGE)
        service = Service(
            options.name,
            id=options.id or options.name,
            address=options.address,
            port=options.port,
            tags=options.tag,
            meta=dict(options.meta),
            checks=_checks(options),
            replication=options.replication,
        )
    except (TypeError, ValueError) as error:
        raise Failure(f"services register: {sentence(error)}", USAGE) from None
    return (service,)


def _checks(options: argparse.Namespace) -> list[Check]:
    if options.ttl is not None:
        return [TtlCheck(options.ttl)]
    if options.http is not None:
        return [HttpCheck(options.http, interval=options.interval)]
    if options.tcp is not None:
        return [TcpCheck(options.tcp, interval=options.interval)]
    return []


async def _register(client: catalog.Catalog, options: argparse.Namespace) -> None:
    done = {service.id: await client.register(service) for service in options.services}
    if options.json:
        print_json([{"id": service_id, "index": index} for service_id, index in done.items()])
        return
    for service_id, index in done.items():
        say(f"{service_id} is registered at index {index}")


async def _change(client: catalog.Catalog, options: argparse.Namespace) -> None:
    match options.verb:
        case "deregister":
            index, what = await client.deregister(options.id), "is deregistered"
        case "drain":
            index, what = await client.drain(options.id), "is draining"
        case _:
            index = await client.drain(options.id, terminating=False)
            what = "is no longer draining"
    if options.json:
        print_json({"id": options.id, "index": index})
    else:
        say(f"{options.id} {what}, as of index {index}")


async def _maintain(client: catalog.Catalog, options: argparse.Namespace) -> None:
    index = await client.maintain(options.service, enable=options.enable, reason=options.reason)
    if options.json:
        print_json({"service": options.service, "enabled": options.enable, "index": index})
        return
    what = options.service or "the node"
    say(f"{what} is {'in' if options.enable else 'out of'} maintenance, as of index {index}")


async def _list_maintenance(client: catalog.Catalog, options: argparse.Namespace) -> None:
    checks = await client.ask(LocalChecks())
    rows = [
        (one.service.id if one.service else "", one.state.notes)
        for one in checks
        if one.state.kind == "maintenance"
    ]
    if options.json:
        print_json([{"service": service, "reason": reason} for service, reason in rows])
    elif not rows:
        say("nothing is in maintenance")
    else:
        print_table(("service", "reason"), [(name or "(the node)", why) for name, why in rows])
