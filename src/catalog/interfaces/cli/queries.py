"""`catalog members`, `datacenters`, `nodes`, `lookup`, `info` and `rtt`."""

from __future__ import annotations

import argparse
from math import isfinite

import catalog
from catalog.cluster.requests import Info, Member, MemberHealth
from catalog.features.coordinates.requests import Coordinates
from catalog.features.services.checks import Status
from catalog.features.services.values import CheckState, Instance
from catalog.interfaces.cli import plain
from catalog.interfaces.cli.asking import ask
from catalog.interfaces.cli.exit_status import Failure
from catalog.interfaces.cli.output import print_json, print_table, say, yes_or_no
from catalog.store.query import Consistency
from catalog.wan.requests import Datacenters

__all__ = ["INSTANCE_HEADER", "consistency", "instance_row", "output_line", "reason", "run"]

INSTANCE_HEADER = ("id", "node", "address", "status", "replication", "tags")
OUTPUT_CHARS = 120
"""Characters of a check's output in a table; `--json` has all of them."""


def run(options: argparse.Namespace) -> None:
    """Run the command."""
    questions = {
        "members": members,
        "datacenters": datacenters,
        "nodes": nodes,
        "lookup": lookup,
        "info": info,
        "rtt": rtt,
    }
    ask(questions[options.command], options)


def consistency(options: argparse.Namespace) -> Consistency:
    """Return the consistency mode that the flags select."""
    return Consistency.STALE if options.stale else Consistency.DEFAULT


async def members(client: catalog.Catalog, options: argparse.Namespace) -> None:
    """List the agents, or the servers of all data centres."""
    found = await (_servers(client) if options.wan else client.members())
    if options.json:
        print_json([plain.member(one) for one in found])
        return
    print_table(
        ("name", "address", "role", "datacenter", "health"),
        [
            (one.name, one.address, one.role.value, one.datacenter, one.health.value)
            for one in found
        ],
    )


async def _servers(client: catalog.Catalog) -> tuple[Member, ...]:
    known = await client.ask(Datacenters())
    return tuple(server.member for one in known for server in one.servers)


async def datacenters(client: catalog.Catalog, options: argparse.Namespace) -> None:
    """List the data centres, the nearest first."""
    found = [
        (
            one.name,
            one.distance,
            sum(server.member.health is MemberHealth.ALIVE for server in one.servers),
            len(one.servers),
        )
        for one in await client.ask(Datacenters())
    ]
    if options.json:
        print_json(
            [
                {
                    "name": name,
                    "rtt_ms": None if distance is None else round(distance * 1e3, 3),
                    "alive": alive,
                    "servers": count,
                }
                for name, distance, alive, count in found
            ]
        )
        return
    rows = [
        (name, "-" if distance is None else f"{distance * 1e3:.1f} ms", f"{alive} of {count}")
        for name, distance, alive, count in found
    ]
    print_table(("datacenter", "round trip", "servers alive"), rows)


async def nodes(client: catalog.Catalog, options: argparse.Namespace) -> None:
    """List the nodes."""
    found = await client.nodes()
    if options.json:
        print_json([plain.node(one) for one in found])
        return
    print_table(
        ("node", "address", "role", "node health", "services"),
        [
            (
                one.node.name,
                one.node.address,
                one.node.role.value,
                one.health.status.value if one.health else "-",
                " ".join(instance.service.id for instance in one.instances),
            )
            for one in found
        ],
    )


async def lookup(client: catalog.Catalog, options: argparse.Namespace) -> None:
    """List the instances of a service."""
    answer = await client.lookup(
        options.service,
        healthy=not options.all,
        tag=options.tag,
        consistency=consistency(options),
    )
    if options.json:
        print_json(
            {
                "service": answer.name,
                "index": answer.index,
                "age_s": round(answer.age, 3),
                "instances": [plain.instance(one) for one in answer.instances],
            }
        )
    elif not answer.instances:
        say(f"no {'' if options.all else 'healthy '}instance of {options.service}")
    elif options.all:
        rows = [(*instance_row(one), reason(one)) for one in answer.instances]
        print_table((*INSTANCE_HEADER, "reason"), rows)
    else:
        print_table(INSTANCE_HEADER, map(instance_row, answer.instances))


def reason(one: Instance) -> str:
    """Return the outputs of the checks that do not pass, as one line."""
    states = (*one.checks, *(() if one.node_health is None else (one.node_health,)))
    bad = [output_line(state) for state in states if state.status is not Status.PASSING]
    return "; ".join(bad)


def output_line(state: CheckState) -> str:
    """Return the start of a check's output, or the reason for maintenance, as one line."""
    return " ".join((state.output or state.notes).split())[:OUTPUT_CHARS]


def instance_row(one: Instance) -> tuple[str, ...]:
    """Return an instance as a row under `INSTANCE_HEADER`."""
    tags = " ".join(one.service.tags)
    address = f"{one.address}:{one.service.port}" if one.service.port else one.address
    return (one.service.id, one.node.name, address, one.status.value, one.service.replication, tags)


async def info(client: catalog.Catalog, options: argparse.Namespace) -> None:
    """Show the agent."""
    found = await client.info()
    if options.json:
        print_json(found)
        return
    width = max(map(len, found))
    for name, value in found.items():
        if isinstance(value, dict):
            text = ", ".join(f"{key} ({there})" for key, there in value.items()) or "-"
        elif isinstance(value, bool):
            text = yes_or_no(value)
        elif name == "uptime":
            text = f"{value:.0f} s"
        else:
            text = "-" if value in (None, "") else str(value)
        say(f"{name.replace('_', ' '):<{width}}  {text}")


async def rtt(client: catalog.Catalog, options: argparse.Namespace) -> None:
    """Estimate a round trip time from network coordinates."""
    info = await client.ask(Info())
    if options.wan:
        other = options.other or f"{info.name}.{info.datacenter}"
        known = await client.ask(Datacenters())
        found = [server.coordinate for one in known for server in one.servers]
        places = {one.node: one for one in found if one is not None}
    else:
        other = options.other or info.name
        places = {one.node: one for one in (await client.ask(Coordinates())).value}
    for name in (options.node, other):
        if name not in places:
            raise Failure(
                f"rtt: {name!r} has no coordinate: the node does not exist, or has just joined"
            )
    seconds = places[options.node].distance(places[other])
    if not isfinite(seconds):
        raise Failure(f"rtt: the coordinates of {options.node!r} and {other!r} cannot be compared")
    if options.json:
        print_json({"from": options.node, "to": other, "rtt_ms": round(seconds * 1e3, 3)})
    else:
        say(f"{options.node} to {other}: {seconds * 1e3:.3f} ms, by their coordinates")
