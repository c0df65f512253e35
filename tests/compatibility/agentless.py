"""The processes of `test_without_agents`. They also run with quorumkit 0.11.

    python agentless.py NAME SERVERS AGENT

A process whose name is in SERVERS (`a=host:port,...`) is a server, and `agent` is a client agent at
the address AGENT. Any other one is a program. It provides instances of `web` by several *routes*:
through that agent, with the addresses of all servers, or with that of one server. All processes
carry out the orders on their standard input, and stop cleanly when it ends.
"""

import json
import logging
import os
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any

import trio
from attrs import evolve

import catalog
import quorum
import rumor
from catalog.parts import Policy, Token, Tokens
from quorum.health import check

PAUSE_SECONDS = 0.1
HEARTBEAT_SECONDS = 1.0
TTL_SECONDS = 30
"""The TTL of checks and sessions, which no restart of a server exhausts on a busy machine."""
ROOT_TOKEN, PROGRAM_TOKEN, POLICY_ID = (f"{it * 8}-1111-1111-1111-111111111111" for it in "abc")
RULES = """
    service "web" { policy = "write" }
    key_prefix "" { policy = "write" }
    session_prefix "" { policy = "write" }
    node_prefix "" { policy = "read" }
"""
OUTAGES = catalog.Unavailable, catalog.Indeterminate
AGENT, ALL_SERVERS = "agent", "servers"
"""Two routes. Each other one is the name of a server."""


def report(event: str, *details: object) -> None:
    os.write(1, json.dumps([event, *details]).encode() + b"\n")


class Member:
    """A server or the client agent. Its public methods are the test's orders."""

    def __init__(self, agent: catalog.Agent) -> None:
        self._agent = agent
        self._root = agent.with_token(ROOT_TOKEN)

    async def become_ready(self) -> None:
        agent = self._agent
        while not (agent.server and check(agent.server.statistics()).ready):  # noqa: ASYNC110 - as a probe does
            await trio.sleep(PAUSE_SECONDS)

    async def library_version(self) -> int | None:
        assert self._agent.server is not None
        return self._agent.server.library_version

    async def create_token(self) -> None:
        await self._root.do(Tokens.set_policy, Policy(POLICY_ID, "web", RULES))
        await self._root.do(Tokens.set_token, Token(POLICY_ID, PROGRAM_TOKEN, policies=[POLICY_ID]))

    async def deregister(self, service_id: str) -> None:
        await self._root.deregister(service_id)

    async def instances(self) -> dict[str, dict[str, Any]]:
        found = await self._root.lookup("web", healthy=False)
        return {
            instance.service.id: {
                "node": instance.node.name,
                "created": instance.service.create_index,
                "status": instance.status.value,
                "tags": instance.service.tags,
            }
            for instance in found.instances
        }


class Provider:
    """One instance of a program, which sends heartbeats if it has a check."""

    def __init__(self, client: catalog.Client, service: catalog.Service, *, is_block: bool) -> None:
        self.client = client
        self.service = service
        self.is_block = is_block
        self.status = catalog.Status.PASSING
        self.stopping = trio.CancelScope()
        self.stopped = trio.Event()

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        async with AsyncExitStack() as stack:
            if self.is_block:
                await stack.enter_async_context(self.client.registered(self.service))
            else:
                await self.client.register(self.service)
            task_status.started()
            with self.stopping:
                while True:
                    await trio.sleep(HEARTBEAT_SECONDS)
                    await self.send_heartbeat()
        self.stopped.set()

    async def send_heartbeat(self) -> None:
        if self.service.checks:
            try:
                with suppress(*OUTAGES):
                    await self.client.heartbeat(self.service.id, self.status)
                    report("heartbeat", self.service.id)
            except catalog.NotRegistered:
                report("not_registered", self.service.id)


class Program:
    """A program with providers. Its public methods are the test's orders."""

    def __init__(self, routes: dict[str, list[str]], nursery: trio.Nursery) -> None:
        self._routes = routes
        self._nursery = nursery
        self._clients: dict[str, catalog.Client] = {}
        self._providers: dict[str, Provider] = {}

    async def provide(self, service_id: str, route: str, kind: str) -> None:
        """The kind is `block` or `plain`, with the prefix `checked-` for a TTL check."""
        ttl_check = catalog.TtlCheck(TTL_SECONDS, status=catalog.Status.PASSING)
        checks = [ttl_check] if kind.startswith("checked") else []
        service = catalog.Service("web", service_id, address="192.0.2.7", port=80, checks=checks)
        provider = Provider(await self._client(route), service, is_block=kind.endswith("block"))
        await self._nursery.start(provider.run)
        self._providers[service_id] = provider

    async def set_status(self, service_id: str, status: str) -> None:
        provider = self._providers[service_id]
        provider.status = catalog.Status(status)
        await provider.send_heartbeat()

    async def set_tag(self, service_id: str, tag: str) -> None:
        provider = self._providers[service_id]
        await provider.client.register(evolve(provider.service, tags=[tag]))

    async def maintain(self, service_id: str, enable: bool) -> None:
        await self._providers[service_id].client.maintain(service_id, enable=enable)

    async def withdraw(self, service_id: str) -> None:
        provider = self._providers[service_id]
        provider.stopping.cancel()
        await provider.stopped.wait()
        if not provider.is_block:
            await provider.client.deregister(service_id)

    async def hold_lock(self, key: str) -> None:
        """Write under a lock from now on. If the lock is lost, the error ends the process."""
        client = await self._client(ALL_SERVERS)

        async def hold(task_status: trio.TaskStatus[None]) -> None:
            async with client.lock(key, ttl=TTL_SECONDS) as held:
                task_status.started()
                while True:
                    with suppress(*OUTAGES):
                        await held.write(b"")
                        report("written")
                    await trio.sleep(HEARTBEAT_SECONDS)

        await self._nursery.start(hold)

    async def _client(self, route: str) -> catalog.Client:
        async def connect(task_status: trio.TaskStatus[catalog.Client]) -> None:
            addresses = self._routes[route]
            async with catalog.connect(addresses, token=PROGRAM_TOKEN, timeout=60) as client:
                task_status.started(client)
                await trio.sleep_forever()

        if route not in self._clients:
            self._clients[route] = await self._nursery.start(connect)
        return self._clients[route]


@asynccontextmanager
async def open_member(name: str, servers: dict[str, str], agent_address: str):
    """Its long timeouts keep a busy machine from looking like a failed one."""
    config = catalog.AgentConfig(
        name,
        bind=servers.get(name, agent_address),
        join=list(servers.values()),
        retry_join=300,
        server=name in servers,
        bootstrap_expect=len(servers) if name in servers else 0,
        data_dir=name,
        raft=quorum.Config(heartbeat=0.2, election_timeout=2.0, disk_grace=30.0),
        gossip=rumor.Config.wan(),
        acl=catalog.AccessConfig(
            enabled=True, default_policy="deny", initial_management=ROOT_TOKEN, agent=ROOT_TOKEN
        ),
    )
    async with catalog.open_catalog(config) as agent:
        yield Member(agent)


@asynccontextmanager
async def open_program(_name: str, servers: dict[str, str], agent_address: str):
    # A single address would mean that this server is the program's agent.
    routes = {name: [address, address] for name, address in servers.items()}
    routes |= {AGENT: [agent_address], ALL_SERVERS: list(servers.values())}
    async with trio.open_nursery() as nursery:
        yield Program(routes, nursery)
        nursery.cancel_scope.cancel()


async def carry_out(process: Member | Program, order: str, *arguments: object) -> object:
    while True:
        with suppress(*OUTAGES):
            return await getattr(process, order)(*arguments)
        await trio.sleep(PAUSE_SECONDS)


async def main(name: str, members: str, agent_address: str) -> None:
    report("imported", quorum.__file__)
    servers = dict(member.split("=") for member in members.split(","))
    open_process = open_member if name in (*servers, AGENT) else open_program
    async with open_process(name, servers, agent_address) as process:
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            report("done", await carry_out(process, *json.loads(line)))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    trio.run(main, sys.argv[1], sys.argv[2], sys.argv[3])
