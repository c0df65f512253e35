"""Programs without an agent, and the invariants that concern them. `agentless` runs them.

Each program is a process on its own machine, and knows only the servers' addresses. It provides an
instance in a `registered` block, redefines it now and then, and competes for a lock. Operators
start and end maintenance and draining through every agent.

Besides those of `invariants`, these properties are checked after every command:

``Doubled``      No instance is listed twice, or on another node than that of its address.
``Maintenance``  Maintenance and draining are as an operator last set them, even for a new provider.
``Returned``     Once a provider has released its claim, it never returns. One that has ended
                 otherwise may return once, by a call that was still under way after its TTL.

``Uncommitted`` is checked after each heartbeat: a command with it was applied before it returned.

These hold only while the faults are *tolerable*; see `agentless`:

``Hidden``       An instance with a running provider is listed, and only an operator can make it
                 unhealthy.
``Definition``   No older definition replaces the newest one of a running provider.
``Lock``         No session is lost, and a holder keeps its key.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from random import Random
from typing import Final

import trio
from attrs import define, evolve, field

import quorum
from catalog import Client, Instance, QuorumError, Registry, Service, SessionLost, Status, TtlCheck
from catalog._calls.lookup_deltas import LOOKUP_DELTAS
from catalog._client.remote import TIMEOUT_SECONDS, RemoteAgent
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.handshake import Handshake
from catalog._registry.kept_rows import Holders
from catalog._registry.kept_services import KeptServices
from quorumkit._net.addresses import parse_address
from quorumkit._tasks.nursery import background_tasks
from tests.simulation.registry.invariants import Invariants, Violation
from tests.simulation.registry.loops import Process
from tests.simulation.registry.network import address_of
from tests.simulation.registry.ports import Pipe, dial
from tests.simulation.registry.site import Agent, Site

CHECKED: Final = Service(
    "web", "a", address="192.0.2.1", checks=[TtlCheck(10, status=Status.PASSING)]
)
UNCHECKED: Final = Service("web", "b", address="192.0.2.2")
SERVICES: Final = {service.id: service for service in (CHECKED, UNCHECKED)}
HEARTBEAT_SECONDS: Final = 3.0
LOCKS: Final = ("lock/a", "lock/b")


@define
class Block:
    """One `registered` block. Its number is in the metadata of each of its definitions."""

    number: int
    service: Service
    defined_at: int = 0
    """The index at which `service` was acknowledged, or 0 while that is awaited."""
    renewed_at: int = 0
    """The index of the last command that has carried a heartbeat of this block."""
    has_begun: bool = False
    has_ended: bool = False
    is_removed: bool = False
    """True once the servers have removed its claim for good."""
    has_expired: bool = False
    """True once its TTL has expired after its end."""

    @property
    def is_open(self) -> bool:
        """True while the program is inside the block."""
        return self.has_begun and not self.has_ended


@define
class ProgramInvariants(Invariants):
    """Compares the catalog with what programs and operators have done."""

    is_tolerable: bool = True
    blocks: list[Block] = field(factory=list)
    holders: dict[str, str] = field(factory=dict)
    """The key of each session whose program is inside its `lock` block."""
    _overrides: dict[tuple[str, str], bool] = field(factory=dict)
    """The last setting of maintenance and of draining, by instance ID and command name."""
    _was_known: dict[str, bool] = field(factory=dict)
    """Whether an operator's call could reach each instance ID after the last command."""
    _claimed: set[int] = field(factory=set)

    def look(self, call: quorum.Call) -> None:
        """Check the catalog after a command."""
        super().look(call)
        if call.method in (KeptServices.maintain, KeptServices.drain):
            service_id = call.arguments["key"].partition("/")[2]
            if self._was_known.get(service_id):  # otherwise it was refused
                is_on = call.arguments.get("terminating") or call.arguments.get("reason")
                self._overrides[service_id, call.method.__name__] = bool(is_on)
        instances = self.truth.kept_services.instances.values()
        self._was_known = {instance.service_id: instance.record.is_known for instance in instances}
        self._note_heartbeats(call)
        self._check_overrides()
        self._check_ended_blocks(is_release=call.method is Holders.release)
        if self.is_tolerable:
            self.check_running_providers()
            self._check_definitions()
            self._check_holders()

    def listed(self) -> dict[str, Instance]:
        """Return the instances by their ID."""
        instances = self.instances("web", self.index)
        for instance in instances:
            if instance.node.name != f"at-{instance.service.address}":
                raise Violation("Doubled", f"{instance.key} is among {len(instances)} instances")
        return {instance.service.id: instance for instance in instances}

    def has_claim(self, block: Block) -> bool:
        """Return whether the servers keep a block's registration."""
        return block.number in self._claimed

    def check_running_providers(self) -> None:
        """Check that each running provider is listed, and healthy unless an operator objects."""
        listed = self.listed()
        for block in self._open_blocks():
            instance = listed.get(block.service.id)
            if instance is None or not (instance.healthy or any(overrides_of(instance).values())):
                raise Violation("Hidden", f"{block} runs, but at {self.index} there is {instance}")

    def _open_blocks(self) -> list[Block]:
        return [block for block in self.blocks if block.is_open]

    def _note_heartbeats(self, call: quorum.Call) -> None:
        if call.method is KeptServices.register:
            self.blocks[block_of(call.arguments["service"])].renewed_at = self.index
            return
        if call.method is KeptServices.renew_all:
            owners = {renewal.owner for renewal in call.arguments["renewals"]}
            self.counts["folds"] += 1
        elif call.method is KeptServices.heartbeat:
            owners = {call.arguments["claim"]}
        else:
            return
        for instance in self.truth.kept_services.instances.values():
            for claim in instance.record.claims:
                if claim.owner in owners:
                    self.blocks[block_of(claim.service)].renewed_at = self.index

    def _check_overrides(self) -> None:
        for service_id, instance in self.listed().items():
            for name, is_on in overrides_of(instance).items():
                if is_on != self._overrides.get((service_id, name), False):
                    raise Violation("Maintenance", f"{name} of {service_id} has become {is_on}")

    def _check_ended_blocks(self, *, is_release: bool) -> None:
        records = (instance.record for instance in self.truth.kept_services.instances.values())
        claims = (claim for record in records if record.is_running for claim in record.claims)
        rows = *claims, *self.listed().values()
        before, self._claimed = self._claimed, {block_of(row.service) for row in rows}
        for block in self.blocks:
            if block.is_removed and self.has_claim(block):
                raise Violation("Returned", f"{block} is back at {self.index}")
            if block.has_ended and block.number in before - self._claimed:
                block.is_removed = is_release or block.has_expired
                block.has_expired = True
                self.counts["providers removed"] += 1

    def _check_definitions(self) -> None:
        listed = self.listed()
        for block in self._open_blocks():
            service = listed[block.service.id].service
            definer = self.blocks[block_of(service)]
            is_stale = definer.service.meta != service.meta
            if definer.defined_at and (is_stale or definer.defined_at < block.defined_at):
                raise Violation("Definition", f"{block} is newer than {service}")

    def _check_holders(self) -> None:
        for session, key in self.holders.items():
            if self.truth.keys.entries[key].session != session:
                raise Violation("Lock", f"{session} has lost {key}")


def block_of(service: Service) -> int:
    """Return the number of the block that has written a definition."""
    return int(service.meta["block"])


def overrides_of(instance: Instance) -> dict[str, bool]:
    """Return whether an instance is in maintenance and is draining, by the command's name."""
    in_maintenance = any("maintenance" in check.id for check in instance.checks)
    return {"maintain": in_maintenance, "drain": instance.service.terminating}


@define(eq=False)
class Program(Site):
    """A machine that runs a program instead of an agent."""

    watch: ProgramInvariants = field(kw_only=True)
    service: Service = field(kw_only=True)
    block: Block | None = None
    """The block of the last process that has tried to register."""
    _is_stopping: trio.Event = field(factory=trio.Event)
    _pipes: list[Pipe] = field(factory=list)

    async def main(self, _process: Process) -> None:
        """Run the program until it is stopped or killed. After a failed start, it tries again."""
        random = Random(self.network.random.getrandbits(64))
        self._is_stopping = trio.Event()
        while not self._is_stopping.is_set():
            with suppress(QuorumError):
                async with self._connect(random) as client:
                    await self._provide(client)
            await trio.sleep(1.0)

    def stop(self) -> None:
        """Let the process leave its blocks and exit."""
        if self.process is not None:
            self.process.post(self._is_stopping.set)
            self.network.wake(self)

    def cut_connections(self) -> None:
        """Close all connections at both ends, as a proxy does that restarts."""
        while self._pipes:
            pipe = self._pipes.pop()
            pipe.send(partial(pipe.far.take, b""))
            pipe.far.send(partial(pipe.take, b""))

    @asynccontextmanager
    async def _connect(self, random: Random) -> AsyncIterator[Client]:
        """Do what `catalog.connect` does, on the simulated network."""
        servers = [address_of(name) for name in self.lan.servers]
        async with background_tasks() as nursery:
            connections = Connections(
                nursery,
                Handshake("", ""),
                random=random,
                open_stream=self._dial,
                deltas=LOOKUP_DELTAS,
            )
            remote = RemoteAgent(
                connections, servers, nursery, Registry, timeout=TIMEOUT_SECONDS, random=random
            )
            await remote.start(wait=True)
            yield Client(remote)

    async def _dial(self, where: str) -> trio.abc.Stream:
        to = parse_address(where)
        pipe = await dial(self.network, self, to, lambda machine: machine.listeners.get(to))
        assert isinstance(pipe, Pipe)
        self._pipes.append(pipe)
        return pipe

    async def _provide(self, client: Client) -> None:
        number = len(self.watch.blocks)
        self.block = block = Block(number, evolve(self.service, meta={"block": str(number)}))
        self.watch.blocks.append(block)
        try:
            async with (
                client.registered(block.service) as listing,
                trio.open_nursery() as nursery,
            ):
                block.defined_at, block.has_begun = int(listing), True
                self.watch.counts["providers started"] += 1
                nursery.start_soon(self._send_heartbeats, client, block)
                nursery.start_soon(self._redefine, client, block)
                nursery.start_soon(self._take_locks, client)
                await self._is_stopping.wait()
                block.has_ended = True
                nursery.cancel_scope.cancel()
        finally:  # also after a kill or a failed start
            block.has_ended = True

    async def _send_heartbeats(self, client: Client, block: Block) -> None:
        while self.service.checks:
            await trio.sleep(HEARTBEAT_SECONDS)
            sent_at = self.watch.index
            with suppress(QuorumError):
                await client.heartbeat(self.service.id)
                if block.renewed_at <= sent_at:
                    raise Violation("Uncommitted", f"{block} has sent a heartbeat at {sent_at}")

    async def _redefine(self, client: Client, block: Block) -> None:
        while True:
            await trio.sleep(client.random.uniform(1.0, 40.0))
            meta = {**block.service.meta, "after": str(block.defined_at)}
            block.service, block.defined_at = evolve(block.service, meta=meta), 0
            while not block.defined_at:
                with suppress(QuorumError):
                    block.defined_at = await client.register(block.service)
                await trio.sleep(1.0)
            self.watch.counts["redefinitions"] += 1

    async def _take_locks(self, client: Client) -> None:
        while True:
            await trio.sleep(client.random.uniform(0.5, 3.0))
            try:
                await self._hold(client, client.random.choice(LOCKS))
            except SessionLost as error:
                if self.watch.is_tolerable:
                    raise Violation("Lock", f"{self.name}: {error}") from None
                self.watch.counts["sessions lost"] += 1
            except QuorumError:
                self.watch.counts["locks failed"] += 1

    async def _hold(self, client: Client, key: str) -> None:
        async with client.lock(key) as held:
            self.watch.holders[held.session.id] = key
            try:
                await trio.sleep(client.random.uniform(1.0, 40.0))
            finally:
                del self.watch.holders[held.session.id]


async def operate(observer: ProgramInvariants, agent: Agent) -> None:
    """Start and end the maintenance and draining of instances, through this agent."""
    random = agent.random
    while True:
        await trio.sleep(random.uniform(1.0, 30.0))
        service_id, is_on = random.choice([*SERVICES]), random.random() < 0.4
        with suppress(QuorumError):
            if (name := random.choice(("maintain", "drain"))) == "drain":
                index = await agent.drain(service_id, terminating=is_on)
            else:
                index = await agent.maintain(service_id, enable=is_on, reason="repairs")
            found = [it for it in observer.instances("web", index) if it.service.id == service_id]
            if any(overrides_of(instance)[name] != is_on for instance in found):  # it may be down
                raise Violation("Maintenance", f"{name} of {service_id} at {index}: {found}")
            observer.counts["changes by operators"] += 1
