"""Operator endpoints: `/v1/operator/...`."""

from __future__ import annotations

import logging
from collections import Counter
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from catalog import AutopilotConfig, Refusal
from catalog.operator import AgentStatus, HealthReport, Operator, ServerHealth, Settings
from catalog_agent.http.bodies import read_fields
from catalog_agent.http.durations import format_duration
from catalog_agent.http.endpoint import HttpRequest, checked_name
from catalog_agent.http.errors import HttpError
from catalog_agent.http.registry import headers_of, read_nodes, succeeds
from catalog_agent.http.responses import Response

SERF_STATUS: Final = {"alive": "alive", "lost": "failed", "left": "left"}
CONTACT_SECONDS = 0.2
"""Consul's default threshold. It has no effect here, because Raft judges the health."""
TRAILING_LOGS = 250
"""Consul's default threshold, which has no effect either."""
MESH_KINDS: Final = (
    "api-gateway",
    "connect-proxy",
    "ingress-gateway",
    "mesh-gateway",
    "terminating-gateway",
)
"""Kinds of services of Consul's service mesh; `usage` counts them apart."""
SERVERS: Final = "consul"
"""The service whose instances are the servers."""

log = logging.getLogger("catalog")


async def raft_configuration(call: HttpRequest) -> Response:
    """Return the servers in Raft's configuration."""
    await call.catalog.call(AgentStatus.inspect_cluster)
    report = await call.catalog.call(Operator.peers, stale=call.options.stale)
    servers = [
        {
            "ID": peer.name,
            "Node": peer.name,
            "Address": peer.address,
            "Leader": peer.leader,
            "ProtocolVersion": "3",
            "Voter": peer.voter,
            "LastIndex": report.index,
        }
        for peer in report.peers
    ]
    return call.json({"Servers": servers, "Index": 0})


async def remove_peer(call: HttpRequest) -> Response:
    """Remove a server from Raft's configuration, by its name or address."""
    name = call.text("id")
    address = call.text("address")
    if bool(name) == bool(address):
        raise HttpError(400, "Must specify either ?id or ?address of the server, and not both")
    report = await call.catalog.call(Operator.peers)
    for peer in report.peers:
        if peer.name == name or (address and peer.address == address):
            await call.catalog.call(Operator.remove_peer, peer.name)
            return Response()
    raise HttpError(500, f"{name or address!r} was not found in the Raft configuration")


async def transfer_leader(call: HttpRequest) -> Response:
    """Transfer leadership to another server."""
    await call.catalog.call(Operator.transfer_leadership, checked_name(call.text("id")) or None)
    return call.json({"Success": True})


async def autopilot_health(call: HttpRequest) -> Response:
    """Return the health of the servers; the status is 429 if one is not healthy."""
    report = await call.catalog.call(Operator.health)
    body = {
        "Healthy": report.healthy,
        "FailureTolerance": report.failure_tolerance,
        "Servers": [_server(server) for server in report.servers],
    }
    return call.json(body, status=200 if report.healthy else 429)


def _server(server: ServerHealth) -> dict[str, Any]:
    since = datetime.now(UTC) - timedelta(seconds=server.stable)
    return {
        "ID": server.name,
        "Name": server.name,
        "Address": server.address,
        "SerfStatus": SERF_STATUS.get(server.standing, "none"),
        "Version": "",
        "Leader": server.leader,
        "LastContact": "" if server.contact is None else format_duration(round(server.contact, 6)),
        "LastTerm": server.term or 0,
        "LastIndex": server.last_index or 0,
        "Healthy": server.healthy,
        "Voter": server.voter,
        "StableSince": since.isoformat(timespec="seconds").replace("+00:00", "Z"),
    }


async def rules(call: HttpRequest) -> Response:
    """Return the configuration of the autopilot."""
    found = await call.catalog.call(Operator.autopilot_config)
    return call.json(
        {
            "CleanupDeadServers": found.config.remove_lost,
            "LastContactThreshold": format_duration(CONTACT_SECONDS),
            "MaxTrailingLogs": TRAILING_LOGS,
            "MinQuorum": found.config.voters_min,
            "ServerStabilizationTime": format_duration(found.config.stable_seconds),
            "RedundancyZoneTag": "",
            "DisableUpgradeMigration": False,
            "UpgradeVersionTag": "",
            "CreateIndex": found.create_index,
            "ModifyIndex": found.modify_index,
        }
    )


async def set_rules(call: HttpRequest) -> Response:
    """Change the configuration of the autopilot; a missing field gets its default, as in Consul."""
    fields = await read_fields(call)
    for name in ("RedundancyZoneTag", "UpgradeVersionTag"):
        if fields.text(name):
            raise HttpError(400, f"{name} is a Consul Enterprise feature")
    contact = fields.duration("LastContactThreshold")
    trailing = fields.number("MaxTrailingLogs", 0)
    if trailing < 0:
        raise HttpError(400, "MaxTrailingLogs must not be negative")
    usual = AutopilotConfig()
    now = (await call.catalog.call(Operator.autopilot_config)).config
    if (contact or CONTACT_SECONDS, trailing or TRAILING_LOGS) != (CONTACT_SECONDS, TRAILING_LOGS):
        log.warning(
            "http: LastContactThreshold and MaxTrailingLogs are ignored, because the health of a "
            "server follows from Raft's election_timeout"
        )
    new = AutopilotConfig(
        interval=now.interval,
        remove_lost=fields.flag("CleanupDeadServers", usual.remove_lost),
        voters_min=fields.number("MinQuorum", usual.voters_min),
        stable_seconds=fields.duration("ServerStabilizationTime") or usual.stable_seconds,
    )
    write = call.catalog.do(Settings.set_autopilot, new, call.number("cas"))
    return call.json(await succeeds(write, no={Refusal.CONFLICT}))


async def autopilot_state(call: HttpRequest) -> Response:
    """Return the health of the servers by name, with the leader and the voters."""
    report = await call.catalog.call(Operator.health)
    return call.json(_state(report))


def _state(report: HealthReport) -> dict[str, Any]:
    return {
        "Healthy": report.healthy,
        "FailureTolerance": report.failure_tolerance,
        "OptimisticFailureTolerance": report.failure_tolerance,
        "Servers": {
            server.name: _server(server)
            | {
                "NodeStatus": SERF_STATUS.get(server.standing, "none"),
                "Status": "leader" if server.leader else "voter" if server.voter else "non-voter",
                "NodeType": "voter",
            }
            for server in report.servers
        },
        "Leader": next((server.name for server in report.servers if server.leader), ""),
        "Voters": [server.name for server in report.servers if server.voter],
    }


async def usage(call: HttpRequest) -> Response:
    """Return the numbers of nodes, services and instances."""
    await call.catalog.call(AgentStatus.inspect_cluster)
    reply = await read_nodes(call)
    views = reply.value
    headers = headers_of(call, reply)
    found = [instance.service for view in views for instance in view.instances]
    native = [
        service for service in found if '"Native":true' in service.extensions.get("Connect", "")
    ]
    kinds = Counter(service.kind for service in found)
    counts = {
        "Nodes": len(views),
        "Services": len({service.name for service in found}),
        "ServiceInstances": len(found),
        "ConnectServiceInstances": {kind: kinds[kind] for kind in MESH_KINDS}
        | {"connect-native": len(native)},
        "BillableServiceInstances": sum(
            not service.kind and service.name != SERVERS for service in found
        ),
    }
    body = {
        "Usage": {call.datacenter: counts},
        "Index": int(headers[b"x-consul-index"]),
        "LastContact": 0,
        "KnownLeader": headers[b"x-consul-knownleader"] == b"true",
        "ConsistencyLevel": headers[b"x-consul-effective-consistency"].decode(),
        "NotModified": False,
        "Backend": 0,
        "ResultsFilteredByACLs": False,
    }
    return call.json(body, headers=headers)
