"""The agent as a member of the cluster: `/v1/agent/self`, `members`, `join`, `leave`, `reload`."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, Final

from catalog import ConfigError, Member, MemberHealth, Role
from catalog.lowlevel import parse_address
from catalog.operator import AgentControl, AgentInfo, AgentStatus, Membership, Wan
from catalog_agent.addresses import PORT, PORT_WAN
from catalog_agent.filters import ANY_KEY
from catalog_agent.http.endpoint import HttpRequest, Site
from catalog_agent.http.errors import HttpError
from catalog_agent.http.registry import filter_of
from catalog_agent.http.responses import Response
from catalog_agent.http.status import leader_address
from catalog_agent.http.to_json import CONSUL_VERSION
from quorumkit import format_address

STATUS: Final = {
    MemberHealth.ALIVE: 1,
    MemberHealth.SUSPECT: 1,
    MemberHealth.LEFT: 3,
    MemberHealth.FAILED: 4,
}
"""Serf's numbers, which count a suspect member as alive."""
PROMETHEUS: Final = b"text/plain; version=0.0.4"
PROTOCOL: Final = {
    "ProtocolMin": 1,
    "ProtocolMax": 5,
    "ProtocolCur": 2,
    "DelegateMin": 2,
    "DelegateMax": 5,
    "DelegateCur": 4,
}
"""Protocol versions of Consul's gossip. Clients display them; our gossip has other versions."""
MEMBER_FIELDS: Final = {
    "Name": str,
    "Addr": str,
    "Port": int,
    "Tags": {ANY_KEY: str},
    "Status": int,
    **dict.fromkeys(PROTOCOL, int),
}


async def members(call: HttpRequest) -> Response:
    """Return the agents that gossip knows; `?wan`: the servers of all data centres."""
    passes = filter_of(call, MEMBER_FIELDS)
    if call.flag("wan"):
        known = await call.catalog.call(Wan.datacenters)
        found = tuple(server.member for datacenter in known for server in datacenter.servers)
    else:
        found = await call.catalog.call(Membership.members)
    return call.json(list(filter(passes, map(_member, found))))


def _member(member: Member) -> dict[str, Any]:
    host, port = parse_address(member.address)
    server = member.role is Role.SERVER
    return {
        "Name": member.name,
        "Addr": host,
        "Port": port,
        "Tags": {
            **member.meta,
            "role": "consul" if server else "node",
            "dc": member.datacenter,
            "port": str(port),
            "id": member.node_id,
            "build": f"{CONSUL_VERSION}:",
            "segment": "",
            "vsn": "2",
        },
        "Status": STATUS[member.health],
        **PROTOCOL,
    }


async def self_(call: HttpRequest) -> Response:
    """Return the agent's settings, its statistics, and itself as a member."""
    details = await call.catalog.call(AgentStatus.inspect)
    info = details.info
    me = details.member
    address = f"tcp://{info.address}"
    return call.json(
        {
            "Config": {
                "Datacenter": info.datacenter,
                "PrimaryDatacenter": info.datacenter,
                "NodeName": info.name,
                "NodeID": me.node_id,
                "Revision": "",
                "Server": info.agent is Role.SERVER,
                "Version": CONSUL_VERSION,
                "BuildDate": "",
            },
            "DebugConfig": {
                "SerfAdvertiseAddrLAN": address,
                "RPCAdvertiseAddr": address,
                **_dns(call.site),
            },
            "Coord": {},
            "Member": _member(me),
            "Stats": _statistics(info, await leader_address(call)),
            "Meta": dict(me.meta),
            "xDS": {},
        }
    )


def _dns(site: Site) -> dict[str, Any]:
    address = site.dns_address
    return {
        "DNSPort": address[1] if address else -1,
        "DNSAddrs": [f"{kind}://{format_address(address)}" for kind in ("tcp", "udp") if address],
        "DNSDomain": f"{site.dns_domain.rstrip('.')}.",
    }


def _statistics(info: AgentInfo, leader: str) -> dict[str, Any]:
    server = info.agent is Role.SERVER
    numbers = {
        "applied_index": info.applied_index,
        "commit_index": info.commit_index,
        "last_log_index": info.last_index,
        "last_snapshot_index": info.snapshot_index,
        "term": info.term,
    }
    return {
        "agent": {"services": str(info.services)},
        "build": {"version": info.version},
        "consul": {
            "leader": str(info.leader is not None and info.leader == info.name).lower(),
            "leader_addr": leader,
            "server": str(server).lower(),
        },
        "raft": {"state": (info.role or "").capitalize()}
        | {name: str(number) for name, number in numbers.items() if number is not None},
        "serf_lan": {"members": str(info.members)},
    }


async def join(call: HttpRequest) -> Response:
    """Join an agent's cluster; `?wan`: the WAN pool of a server of another data centre."""
    address = call.name("address", missing="Missing address")
    wan = call.flag("wan")
    if address.count(":") != 1 and "]:" not in address:  # it has no port
        address = format_address((address.strip("[]"), PORT_WAN if wan else PORT))
    await call.catalog.call(Wan.join if wan else Membership.join_gossip, (address,))
    return Response()


async def leave(call: HttpRequest) -> Response:
    """Leave the cluster; the response comes after the agent has left."""
    await call.catalog.call(AgentControl.leave)
    return Response()


async def force_leave(call: HttpRequest) -> Response:
    """Treat a failed agent as one that left; `?wan`: a server, by `name.datacenter`."""
    name = call.name("node", missing="Missing node name")
    await call.catalog.call(Wan.force_leave if call.flag("wan") else Membership.force_leave, name)
    return Response()


async def reload(call: HttpRequest) -> Response:
    """Read the configuration file again; without one there is nothing to do."""
    try:
        await call.catalog.call(AgentControl.reload)
    except ConfigError as error:
        raise HttpError(500, f"the configuration was not reloaded: {error}") from None
    except ValueError:
        pass  # the agent runs without a configuration file
    return Response()


async def version(call: HttpRequest) -> Response:
    """Return the version of the software."""
    info = await call.catalog.call(AgentStatus.info)
    return call.json({"SHA": "", "BuildDate": "", "HumanVersion": info.version, "FIPS": ""})


async def metrics(call: HttpRequest) -> Response:
    """Return a few gauges as JSON, or all metrics in the format of Prometheus."""
    if call.text("format") == "prometheus":
        text = await call.catalog.call(AgentControl.metrics)
        return Response(text.encode(), media_type=PROMETHEUS)
    info = (await call.catalog.call(AgentStatus.inspect)).info
    numbers = {
        "members": info.members,
        "services": info.services,
        "raft.term": info.term,
        "raft.commitIndex": info.commit_index,
        "raft.appliedIndex": info.applied_index,
        "raft.lastIndex": info.last_index,
    }
    gauges = [
        {"Name": f"catalog.{name}", "Value": number, "Labels": {}}
        for name, number in numbers.items()
        if number is not None
    ]
    now = datetime.now(UTC).strftime("%Y-%m-%d %H:%M:%S +0000 UTC")
    return call.json(
        {"Timestamp": now, "Gauges": gauges, "Points": [], "Counters": [], "Samples": []}
    )
