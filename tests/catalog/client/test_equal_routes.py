"""Random calls have the same results, and consumers see the same, with and without an agent.

Each step runs on both routes of one simulated cluster. The routes differ in their evidence of life,
as the reference says, so the steps avoid just that: a kill lasts a whole TTL, the programs that are
alive send heartbeats meanwhile, and nobody sends them for a dead one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from queue import SimpleQueue
from tempfile import TemporaryDirectory
from threading import Thread
from typing import Any
from unittest.mock import patch

import outcome
import pytest
import trio
import trio.testing
from attrs import define, evolve, field
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from catalog import Client, QuorumError, Service, Status, TtlCheck
from catalog.parts import Services, Weights
from catalog.testing import Cluster, open_cluster
from quorumkit import background_tasks

TTL = 30.0
SERVERS = ("s1", "s2", "s3")
ROUTES = {"agent": ("c1",), "servers": SERVERS}
ADDRESSES = {"agent": "10.0.0.1", "servers": "10.0.0.2"}
OPERATOR = "O"

providers = st.sampled_from("AB")
programs = st.sampled_from(["A", "B", OPERATOR])
definitions = st.fixed_dictionaries(
    {
        "checks": st.sampled_from([(TtlCheck(TTL),), (), (TtlCheck(TTL, status=Status.PASSING),)]),
        "tags": st.sampled_from([(), ("new",)]),
        "weights": st.sampled_from([Weights(), Weights(5, 1)]),
        "terminating": st.sampled_from([False, False, False, True]),
        "port": st.sampled_from([80, 80, 81]),
    }
)


def service_of(route: str, **definition: Any) -> Service:
    return Service(route, f"{route}-1", ADDRESSES[route], enable_tag_override=True, **definition)


@define
class Block:
    """An open block, on both routes."""

    exits: dict[str, Callable[[], Awaitable[None]]]
    is_checked: bool
    is_deregistered: bool = False


@define
class Program:
    """A process, with one connection for each route."""

    process_id: int
    clients: dict[str, Client]
    blocks: list[Block] = field(factory=list)


class Site:
    """The cluster and its programs. Each method is one step on both routes."""

    def __init__(self, cluster: Cluster, nursery: trio.Nursery) -> None:
        self.cluster = cluster
        self.programs: dict[str, Program] = {}
        self.has_died = False
        """True while the agent knows that the instance's last process was killed."""
        self._nursery = nursery
        self._process_ids = count(1)

    @property
    def blocks(self) -> list[Block]:
        return [block for program in self.programs.values() for block in program.blocks]

    async def call(self, name: str, action: Callable[[Client, str], Awaitable[object]]) -> bool:
        """Compare the outcomes of a call; return whether it has succeeded."""
        program, errors = await self._program(name), {}
        for route, client in program.clients.items():
            with patch("os.getpid", return_value=program.process_id):
                try:
                    await action(client, route)
                except QuorumError as error:
                    errors[route] = type(error)
        assert errors.get("agent") == errors.get("servers")
        return not errors

    async def open(self, name: str, define: Callable[[str], Service]) -> Block:
        exits: dict[str, Callable[[], Awaitable[None]]] = {}

        async def hold(client: Client, route: str, task_status) -> None:
            leaving, left = trio.Event(), trio.Event()

            async def leave() -> None:
                leaving.set()
                await left.wait()

            exits[route] = leave
            async with client.registered(define(route)):
                task_status.started()
                await leaving.wait()
            left.set()

        assert await self.call(
            name, lambda client, route: client.nursery.start(hold, client, route)
        )
        return Block(exits, bool(define("agent").checks))

    async def close(self, block: Block) -> None:
        for leave in block.exits.values():
            await leave()

    async def heartbeat(self, name: str, status: Status = Status.PASSING) -> None:
        await self.call(name, lambda client, route: client.heartbeat(f"{route}-1", status))

    async def send_heartbeats(self, *, as_sidecar: bool) -> None:
        """Let each living provider report. If there is none, the operator may do so."""
        names = [
            name
            for name, program in self.programs.items()
            if any(block.is_checked and not block.is_deregistered for block in program.blocks)
        ]
        for name in names or ([OPERATOR] if as_sidecar and not self.has_died else []):
            await self.heartbeat(name)

    async def kill(self, name: str) -> None:
        for client in self.programs.pop(name).clients.values():
            client.nursery.cancel_scope.cancel()
        for _ in range(4):
            await self.send_heartbeats(as_sidecar=False)
            await trio.sleep(TTL / 3)

    async def restart(self, name: str) -> None:
        await self.send_heartbeats(as_sidecar=True)
        await self.cluster.crash(name)
        await self.cluster.start(name)
        await trio.sleep(12)  # an agent waits that long for the programs of its predecessor
        await self.send_heartbeats(as_sidecar=True)

    async def retag(self) -> None:
        server = self.cluster.nodes["s1"]
        for route in ROUTES:
            for instance in (await server.lookup(route)).instances:
                tagged = evolve(instance.service, tags=["foreign"])
                await server.do(Services.register_service, instance.node.name, tagged)

    async def can_agent_notice_silence(self) -> bool:
        """Return false if a block owes heartbeats, but a newer definition has removed its check.

        The block's connection still proves to an agent that it lives. The servers have only its
        TTL, so they drop the instance until the next heartbeat.
        """
        instances = (await self.cluster.nodes["s1"].lookup("agent", healthy=False)).instances
        has_check = any(check.kind == "ttl" for instance in instances for check in instance.checks)
        return has_check or not any(block.is_checked for block in self.blocks)

    async def compare(self) -> None:
        await trio.sleep(0.3)  # an agent writes a status after it has answered
        assert await self._view("agent") == await self._view("servers")

    async def _view(self, route: str) -> list[object]:
        """Return what consumers see. A dead instance may be critical or absent."""
        view: list[object] = []
        instances = (await self.cluster.nodes["s1"].lookup(route, healthy=False)).instances
        if route == "agent":
            outputs = (check.output for instance in instances for check in instance.checks)
            self.has_died = any("has ended" in output for output in outputs)
        for instance in instances:
            statuses = {check.status for check in instance.checks if check.kind != "maintenance"}
            reasons = [check.notes for check in instance.checks if check.kind == "maintenance"]
            if Status.CRITICAL not in statuses:
                definition = evolve(instance.service, name="web", id="web", address="")
                view.append((definition, Status.WARNING in statuses, reasons))
        return view

    async def _program(self, name: str) -> Program:
        async def connect(route: str, task_status) -> None:
            async with self.cluster.connect(*ROUTES[route]) as client:
                task_status.started(client)
                await trio.sleep_forever()

        if name not in self.programs:
            clients = {route: await self._nursery.start(connect, route) for route in ROUTES}
            self.programs[name] = Program(next(self._process_ids), clients)
        return self.programs[name]


class SiteThread:
    """Runs a `Site` in virtual time, which stands still between the steps."""

    def __init__(self) -> None:
        self._steps, self._outcomes = SimpleQueue(), SimpleQueue()
        clock = trio.testing.MockClock(autojump_threshold=0)
        serve = lambda: trio.run(self._serve, clock=clock)
        run = lambda: self._outcomes.put(outcome.capture(serve))
        self._thread = Thread(target=run, daemon=True)
        self._thread.start()
        self.site: Site = self._outcomes.get().unwrap()

    def run(self, step, *arguments):
        self._steps.put(lambda: step(*arguments))
        return self._outcomes.get().unwrap()

    def close(self) -> None:
        self._steps.put(None)
        self._thread.join()

    async def _serve(self) -> None:
        async with AsyncExitStack() as stack:
            data_dir = Path(stack.enter_context(TemporaryDirectory()))

            def configure(config):
                """The agent keeps its data, and an idle cluster costs little."""
                return evolve(
                    config,
                    data_dir=config.data_dir if config.server else data_dir,
                    raft=evolve(config.raft, heartbeat=0.5, election_timeout=1.5),
                    gossip=evolve(config.gossip, probe_interval=5.0, gossip_interval=1.0),
                )

            cluster = await stack.enter_async_context(open_cluster(configure=configure))
            nursery = await stack.enter_async_context(background_tasks())
            self._outcomes.put(outcome.Value(Site(cluster, nursery)))
            while step := self._steps.get():  # this blocks the loop on purpose
                self._outcomes.put(await outcome.acapture(step))


class BothRoutes(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self._thread = SiteThread()
        self.site, self.run = self._thread.site, self._thread.run

    def teardown(self) -> None:
        self._thread.close()

    @invariant()
    def consumers_see_the_same(self):
        self.run(self.site.compare)

    # Providers.

    @initialize(definition=definitions)
    def start(self, definition):
        self.open("A", definition)
        self.run(self.site.heartbeat, "A")

    @rule(name=providers, definition=definitions)
    def open(self, name, definition):
        block = self.run(self.site.open, name, lambda route: service_of(route, **definition))
        self.site.programs[name].blocks.append(block)

    @precondition(lambda self: self.site.blocks)
    @rule(data=st.data())
    def close(self, data):
        names = [name for name, program in self.site.programs.items() if program.blocks]
        self.run(
            self.site.close, self.site.programs[data.draw(st.sampled_from(names))].blocks.pop()
        )

    @rule(name=programs, definition=definitions)
    def register(self, name, definition):
        self._call(name, lambda client, route: client.register(service_of(route, **definition)))
        for block in self.site.programs[name].blocks[-1:]:
            block.is_checked, block.is_deregistered = bool(definition["checks"]), False

    @precondition(lambda self: not self.site.has_died)
    @rule(name=programs, status=st.sampled_from([Status.PASSING, *Status]))
    def heartbeat(self, name, status):
        self.run(self.site.heartbeat, name, status)

    # Operators.

    @rule(name=programs, enable=st.booleans())
    def maintain(self, name, enable):
        self._call(name, lambda it, route: it.maintain(f"{route}-1", enable=enable, reason=name))

    @rule(name=programs, terminating=st.booleans())
    def drain(self, name, terminating):
        self._call(name, lambda client, route: client.drain(f"{route}-1", terminating=terminating))

    @rule(name=programs)
    def deregister(self, name):
        if self._call(name, lambda client, route: client.deregister(f"{route}-1")):
            for block in self.site.blocks:
                block.is_deregistered = True

    @rule()
    def retag(self):
        self.run(self.site.retag)

    # Faults.

    @rule(name=providers)
    def kill(self, name):
        if name in self.site.programs:
            self.run(self.site.kill, name)

    @rule(name=st.sampled_from(["c1", "c1", *SERVERS]))
    def restart(self, name):
        self.run(self.site.restart, name)

    @precondition(lambda self: len(self.site.blocks) <= 1)
    @rule(fault=st.sampled_from(["silence", "neighbour"]))
    def seem_dead(self, fault):
        """Of several workers, the servers would take the slowest for dead until its heartbeat."""
        if fault == "silence":
            self.run(trio.sleep, 2 * TTL)
        else:
            other = lambda route: Service(f"not-{route}", "other", ADDRESSES[route], 80)
            self.run(self.site.close, self.run(self.site.open, "C", other))
            self.run(trio.sleep, 5)
        if fault != "silence" or self.run(self.site.can_agent_notice_silence):
            self.run(self.site.compare)
        self.run(lambda: self.site.send_heartbeats(as_sidecar=True))

    def _call(self, name, action):
        return self.run(self.site.call, name, action)


@pytest.mark.long
def test_both_routes_agree():
    """A failure is not shrunk, because each history starts a cluster."""
    run_state_machine_as_test(
        BothRoutes,
        settings=settings(
            max_examples=settings().max_examples * 2 // 5,  # a mutation test allows more
            stateful_step_count=25,
            deadline=None,
            phases=[Phase.generate],
            suppress_health_check=list(HealthCheck),
        ),
    )
