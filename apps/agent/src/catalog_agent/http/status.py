"""The leader, the voters, and this agent's readiness: `/v1/status/...`."""

from __future__ import annotations

from catalog import NoPath, QuorumError
from catalog.operator import AgentStatus, Operator, Peer
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.responses import Response


async def leader(call: HttpRequest) -> Response:
    """Return the leader's address, or an empty text if there is no leader."""
    return call.json(await leader_address(call))


async def peers(call: HttpRequest) -> Response:
    """Return the addresses of the voters; a server that has just started may not know them all."""
    return call.json([peer.address for peer in await _peers(call) if peer.voter and peer.address])


async def ready(call: HttpRequest) -> Response:
    """Return status 200 if this agent is ready, else 503 with the reason. Consul lacks this."""
    why = await call.catalog.call(AgentStatus.ready)
    return call.json({"Ready": not why, "Why": why}, status=503 if why else 200)


async def leader_address(call: HttpRequest) -> str:
    """Return the leader's `host:port`, or "" if there is no leader or no server responds."""
    return next((peer.address for peer in await _peers(call) if peer.leader), "")


async def _peers(call: HttpRequest) -> tuple[Peer, ...]:
    try:
        report = await call.catalog.call(Operator.peers, stale=True)
    except NoPath:
        raise
    except QuorumError:
        return ()
    return report.peers
