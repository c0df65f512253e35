"""`catalog members`, `datacenters`, `nodes`, `lookup`, `info` and `rtt`."""

from __future__ import annotations

from math import isfinite

from catalog import Instance, MemberHealth, Status
from catalog.lowlevel import worst
from catalog.operator import AgentStatus, Membership, Wan
from catalog.parts import CheckState, Coordinate, Coordinates, NodeView
from catalog_agent.cli import plain
from catalog_agent.cli.connection import ANYWHERE, LOCAL, Anywhere, Local
from catalog_agent.cli.output import Table, yes_or_no
from catalog_agent.cli.parameters import Stale, consistency
from catalog_agent.exit_status import Failure

INSTANCE_HEADER = ("id", "node", "address", "status", "replication", "tags")
OUTPUT_CHARS = 120
"""Characters of a check's output in a table; `--json` has all of them."""


async def members(*, wan: bool = False, via: Anywhere = ANYWHERE) -> None:
    """List the agents in the gossip pool, with their state and their version of quorumkit.

    Args:
        wan: List the servers of all data centres instead, without their versions.

    """
    async with via.connect(filtered=True) as client:
        if wan:
            known = await client.call(Wan.datacenters)
            found = tuple(server.member for datacenter in known for server in datacenter.servers)
            versions = {}
        else:
            found = await client.members()
            versions = await client.call(Membership.versions)
    values = [plain.member(member) | {"version": versions.get(member.name)} for member in found]
    header = ("name", "address", "role", "datacenter", "health", "version")
    rows = [[value[column] or "-" for column in header] for value in values]
    via.show(values, Table(header, rows))


async def datacenters(*, via: Local = LOCAL) -> None:
    """List the data centres with their round-trip times."""
    async with via.connect() as client:
        known = await client.call(Wan.datacenters)
    values = []
    rows = []
    for datacenter in known:
        alive = sum(server.member.health is MemberHealth.ALIVE for server in datacenter.servers)
        count = len(datacenter.servers)
        rtt_ms = None if datacenter.distance is None else round(datacenter.distance * 1e3, 3)
        values.append({"name": datacenter.name, "rtt_ms": rtt_ms, "alive": alive, "servers": count})
        rows.append(
            (datacenter.name, "-" if rtt_ms is None else f"{rtt_ms:.1f} ms", f"{alive} of {count}")
        )
    via.show(values, Table(("datacenter", "round trip", "servers alive"), rows))


async def nodes(*, via: Anywhere = ANYWHERE) -> None:
    """List the catalog's nodes with their health and services."""
    async with via.connect(filtered=True) as client:
        found = await client.nodes()
    rows = [
        (
            view.node.name,
            view.node.address,
            view.node.role.value,
            node_status(view),
            " ".join(instance.service.id for instance in view.instances),
        )
        for view in found
    ]
    header = ("node", "address", "role", "node health", "services")
    via.show([plain.node(view) for view in found], Table(header, rows))


async def lookup(
    service: str,
    /,
    *,
    all: bool = False,
    tag: str | None = None,
    stale: Stale = False,
    via: Anywhere = ANYWHERE,
) -> None:
    """List the healthy instances of a service.

    Args:
        all: Include unhealthy instances.
        tag: List only instances with this tag.

    """
    async with via.connect(filtered=True) as client:
        answer = await client.lookup(
            service, healthy=not all, tag=tag, consistency=consistency(stale=stale)
        )
    value = {
        "service": answer.name,
        "index": answer.index,
        "age_s": round(answer.age, 3),
        "instances": [plain.instance(instance) for instance in answer.instances],
    }
    if all:
        rows = [(*instance_row(instance), reason(instance)) for instance in answer.instances]
        via.show(value, Table((*INSTANCE_HEADER, "reason"), rows, f"no instance of {service}"))
    else:
        rows = [instance_row(instance) for instance in answer.instances]
        via.show(value, Table(INSTANCE_HEADER, rows, f"no healthy instance of {service}"))


async def info(*, via: Anywhere = ANYWHERE) -> None:
    """Show the agent's role, term, leader, indexes and peers."""
    async with via.connect() as client:
        found = await client.info()
    width = max(map(len, found))
    lines = []
    for name, value in found.items():
        if isinstance(value, dict):
            text = ", ".join(f"{key} ({there})" for key, there in value.items()) or "-"
        elif isinstance(value, bool):
            text = yes_or_no(value)
        elif name == "uptime":
            text = f"{value:.0f} s"
        else:
            text = "-" if value in (None, "") else str(value)
        lines.append(f"{name.replace('_', ' '):<{width}}  {text}")
    via.show(found, *lines)


async def rtt(
    node: str, other: str = "", /, *, wan: bool = False, via: Anywhere = ANYWHERE
) -> None:
    """Estimate the round-trip time between two nodes.

    Args:
        other: The second node. Default: the agent's node.
        wan: Estimate between servers in any data centres, named as NODE.DATACENTER.

    """
    async with via.connect(filtered=True) as client:
        agent = await client.call(AgentStatus.info)
        if wan:
            other = other or f"{agent.name}.{agent.datacenter}"
            known = await client.call(Wan.datacenters)
            found = [
                Coordinate.of(server.member.name, server.coordinate)
                for datacenter in known
                for server in datacenter.servers
                if server.coordinate is not None
            ]
            places = {coordinate.node: coordinate for coordinate in found}
        else:
            other = other or agent.name
            places = {
                coordinate.node: coordinate
                for coordinate in (await client.read(Coordinates.find)).value
            }
    for name in (node, other):
        if name not in places:
            raise Failure(f"{name!r} has no coordinate: it does not exist, or has just joined")
    seconds = places[node].distance(places[other])
    if not isfinite(seconds):
        raise Failure(f"the coordinates of {node!r} and {other!r} cannot be compared")
    via.show(
        {"from": node, "to": other, "rtt_ms": round(seconds * 1e3, 3)},
        f"{node} to {other}: {seconds * 1e3:.3f} ms, by their coordinates",
    )


def reason(instance: Instance) -> str:
    """Return why an instance gets no new clients, as one line."""
    bad = [
        output_line(state) for state in instance.all_checks if state.status is not Status.PASSING
    ]
    return "; ".join(["it is draining", *bad] if instance.service.terminating else bad)


def node_status(view: NodeView) -> str:
    """Return the most severe status of a node's own checks; a dash if it has none."""
    states = view.checks if view.health is None else (view.health, *view.checks)
    return worst(state.status for state in states).value if states else "-"


def output_line(state: CheckState) -> str:
    """Return the start of a check's output, or the reason for maintenance, as one line."""
    return " ".join((state.output or state.notes).split())[:OUTPUT_CHARS]


def instance_row(instance: Instance) -> tuple[str, ...]:
    """Return an instance as a row under `INSTANCE_HEADER`."""
    tags = " ".join(instance.service.tags)
    address = (
        f"{instance.address}:{instance.service.port}" if instance.service.port else instance.address
    )
    return (
        instance.service.id,
        instance.node.name,
        address,
        instance.status.value,
        instance.service.replication,
        tags,
    )
