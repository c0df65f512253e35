"""Commands for one agent: leave, force-leave, join, metrics and reload."""

from __future__ import annotations

import sys

from catalog.operator import AgentControl, Membership, Wan
from catalog_agent.cli.connection import LOCAL, Local
from catalog_agent.cli.parameters import Seeds


async def leave(*, via: Local = LOCAL) -> None:
    """Make the agent leave the cluster and exit."""
    async with via.connect(one_agent=True) as client:
        await client.call(AgentControl.leave)
    agent = via.located().agent
    via.show({"agent": agent}, f"the agent at {agent} has left")


async def force_leave(node: str, /, *, wan: bool = False, via: Local = LOCAL) -> None:
    """Remove a failed agent from the cluster.

    Args:
        wan: Remove a server in any data centre; NODE is then node.datacenter.

    """
    async with via.connect() as client:
        await client.call(Wan.force_leave if wan else Membership.force_leave, node)
    via.show({"node": node}, f"{node} is marked as left")


async def join(addresses: Seeds, /, *, wan: bool = False, via: Local = LOCAL) -> None:
    """Make the agent join other agents.

    Args:
        wan: Join servers in other data centres at their --bind-wan addresses.

    """
    async with via.connect(one_agent=True) as client:
        count = await client.call(Wan.join if wan else Membership.join_gossip, addresses)
    via.show({"answered": count}, f"{count} of {len(addresses)} answered")


async def metrics(*, via: Local = LOCAL) -> None:
    """Print the agent's metrics in Prometheus format."""
    async with via.connect() as client:
        sys.stdout.write(await client.call(AgentControl.metrics))


async def reload(*, via: Local = LOCAL) -> None:
    """Reload the agent's configuration file and certificates."""
    async with via.connect(one_agent=True) as client:
        lines = await client.call(AgentControl.reload)
    via.show(lines, *lines)
