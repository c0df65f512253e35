"""The processes of `test_without_agents`. They also run with quorumkit 0.10.

    python agentless.py NAME SERVERS

A process whose name is in SERVERS (`a=host:port,...`) is a server. Any other one is a program that
has only their addresses: it provides the instance NAME of `web`, and holds the lock NAME. All carry
out the orders on their standard input, and stop cleanly when it ends.
"""

import json
import logging
import os
import sys
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import trio

import catalog
import quorum
import rumor
from catalog import parts
from catalog.parts import Policy, Token, Tokens
from quorum.health import check

PAUSE_SECONDS = 0.5
TTL_SECONDS = 120
"""The TTL of checks and sessions, which no restart of a server exhausts on a busy machine."""
ROOT_TOKEN, PROGRAM_TOKEN, POLICY_ID = (f"{it * 8}-1111-1111-1111-111111111111" for it in "abc")
RULES = """
    service "web" { policy = "write" }
    key_prefix "" { policy = "write" }
    session_prefix "" { policy = "write" }
    node_prefix "" { policy = "read" }
"""
OUTAGES = catalog.Unavailable, catalog.Indeterminate


def report(event: str, *details: object) -> None:
    os.write(1, json.dumps([event, *details]).encode() + b"\n")


def open_server(name: str, servers: dict[str, str]) -> Any:
    """Its long timeouts keep a busy machine from looking like a failed one."""
    config = catalog.AgentConfig(
        name,
        bind=servers[name],
        join=list(servers.values()),
        retry_join=300,
        server=True,
        bootstrap_expect=len(servers),
        data_dir=name,
        raft=quorum.Config(heartbeat=0.2, election_timeout=2.0, disk_grace=30.0),
        gossip=rumor.Config.wan(),
        acl=catalog.AccessConfig(
            enabled=True, default_policy="deny", initial_management=ROOT_TOKEN, agent=ROOT_TOKEN
        ),
    )
    return catalog.open_catalog(config)


@asynccontextmanager
async def open_program(name: str, servers: dict[str, str]):
    ttl_check = catalog.TtlCheck(TTL_SECONDS, status=catalog.Status.PASSING)
    service = catalog.Service("web", name, address="192.0.2.7", port=80, checks=[ttl_check])
    async with (
        catalog.connect(list(servers.values()), token=PROGRAM_TOKEN, timeout=60) as client,
        client.registered(service),
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(send_heartbeats, client, name)
        nursery.start_soon(hold_lock, client, name)
        yield client
        nursery.cancel_scope.cancel()


async def send_heartbeats(client: catalog.Client, name: str) -> None:
    while True:
        with suppress(*OUTAGES, catalog.NotRegistered):  # the block may be moving to another server
            await client.heartbeat(name)
            report("heartbeat")
        await trio.sleep(PAUSE_SECONDS)


async def hold_lock(client: catalog.Client, name: str) -> None:
    """Take the lock again after a loss, because a session on a server's node can end with it."""
    while True:
        with suppress(*OUTAGES, catalog.SessionLost, catalog.Refused):
            async with client.lock(name, ttl=TTL_SECONDS, lock_delay=1) as held:
                report("holding")
                while True:
                    with suppress(*OUTAGES):
                        await held.write(b"")
                        report("written")
                    await trio.sleep(PAUSE_SECONDS)
        await trio.sleep(PAUSE_SECONDS)


# The orders of the test


async def become_ready(agent: Any) -> None:
    while not (agent.server and check(agent.server.statistics()).ready):  # noqa: ASYNC110 - as a probe does
        await trio.sleep(PAUSE_SECONDS)


async def create_token(agent: catalog.Agent) -> None:
    root = agent.with_token(ROOT_TOKEN)
    await root.do(Tokens.set_policy, Policy(POLICY_ID, "web", RULES))
    await root.do(Tokens.set_token, Token(POLICY_ID, PROGRAM_TOKEN, policies=[POLICY_ID]))


async def await_activation(agent: catalog.Agent) -> None:
    """Repeat a new command, which changes nothing, until the servers accept it."""
    while True:
        with suppress(catalog.ProtocolError):
            await agent.with_token(ROOT_TOKEN).do(parts.KeptServices.extend, 0.0)
            return
        await trio.sleep(PAUSE_SECONDS)


async def await_no_kept_instance(agent: catalog.Agent) -> None:
    """Wait until this server's own copy has no node of a kept instance."""
    await become_ready(agent)
    nodes = partial(agent.with_token(ROOT_TOKEN).nodes, consistency=catalog.Consistency.STALE)
    while any(view.node.name.startswith("at-") for view in await nodes()):  # noqa: ASYNC110 - a probe
        await trio.sleep(PAUSE_SECONDS)


async def instances(client: catalog.Client) -> list[tuple[str, str, bool]]:
    """Return the ID, the node and the health of each instance."""
    found = (await client.lookup("web", healthy=False)).instances
    return sorted((it.service.id, it.node.name, it.healthy) for it in found)


async def session_node(client: catalog.Client, key: str) -> str | None:
    """Return the node of the session that holds a lock."""
    entry = await client.get(key)
    nodes = {session.id: session.node for session in await client.sessions()}
    return nodes.get(entry.session) if entry else None


ORDERS: dict[str, Any] = {
    order.__name__: order
    for order in (
        become_ready,
        create_token,
        await_activation,
        await_no_kept_instance,
        instances,
        session_node,
    )
}


async def carry_out(handle: Any, order: str, *arguments: object) -> object:
    while True:
        with suppress(*OUTAGES):
            return await ORDERS[order](handle, *arguments)
        await trio.sleep(PAUSE_SECONDS)


async def main(name: str, members: str) -> None:
    report("imported", quorum.__file__)
    servers = dict(member.split("=") for member in members.split(","))
    async with (open_server if name in servers else open_program)(name, servers) as handle:
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            report("done", await carry_out(handle, *json.loads(line)))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    trio.run(main, sys.argv[1], sys.argv[2])
