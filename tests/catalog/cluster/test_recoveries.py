"""Which agents a server calls after a recovery."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import trio

from catalog._cluster.agent_info import MemberHealth, Role
from catalog._cluster.metadata import AgentMetadata, KnownAgent
from catalog._cluster.recoveries import ASKED_MAX, ROUND_SECONDS, TOLD_MAX, spread_recoveries

OLDER, OURS, NEWER = "abc", "abc-1", "abc-2"


def members(role, cluster_id, count):
    metadata = AgentMetadata(role, "dc1", cluster_id=cluster_id)
    names = (f"{role.value}{number}.{cluster_id}" for number in range(count))
    return {name: KnownAgent(name, (name, 1), MemberHealth.ALIVE, metadata) for name in names}


async def called(present, *, rounds):
    """Return the names of the members that are called, if none of them ever changes its ID."""
    names = set()

    async def call(address, _method):
        names.add(address[0])

    [me] = members(Role.SERVER, OURS, 1).values()
    agents: Any = SimpleNamespace(me=me, present=present, identity=SimpleNamespace(id=OURS))
    connections: Any = SimpleNamespace(call=call)
    with trio.move_on_after((rounds - 0.5) * ROUND_SECONDS):
        await spread_recoveries(agents, connections)
    return names


async def test_old_servers_and_client_agents_do_not_delay_each_other(autojump_clock):
    servers, clients = members(Role.SERVER, OLDER, 5), members(Role.CLIENT, OLDER, 100)
    names = await called(clients | servers, rounds=1)
    assert servers.keys() <= names
    assert TOLD_MAX == len(names & clients.keys())


async def test_agents_that_never_answer_do_not_fill_every_round(autojump_clock):
    present = members(Role.CLIENT, OLDER, 2 * TOLD_MAX) | members(Role.SERVER, NEWER, 2 * ASKED_MAX)
    assert present.keys() == await called(present, rounds=30)
