"""Programs whose kept rows change while the servers fail, often all at once.

    python -m tests.simulation registry --kept-rows

Each program has a shared row, which it updates at random times, and competes for one exclusive row.
Half of them connect to the servers, and half to a client agent. They start as with a `cache_dir`,
and are killed, paused and cut off. No clock jumps, because that can end any lease early.

Besides those of `invariants`, a run checks these properties:

``Backwards``  A block's row never returns to an older value.
``Stored``     If `put` returns true, the servers have applied it.
``Holders``    While a block may rely on the exclusive row, the row is its own.
``Newest``     Once the servers are back, each running program's row has its newest value. The last
               write to a shared row wins, so a killed predecessor's late one may have replaced it.
``Leftover``   After the end of the last program, no row is left.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final
from unittest.mock import patch

import trio
from attrs import Factory, define, evolve, field, frozen

import quorum
from catalog import AgentConfig, Client, Holder, KeptRow, KeptTable, Registry, RowLost
from catalog._client.late_start import LateStart
from catalog._client.remote import TIMEOUT_SECONDS, RemoteAgent
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.handshake import Handshake
from quorumkit._net.addresses import parse_address
from quorumkit._tasks.nursery import background_tasks
from tests.simulation.registry import chaos
from tests.simulation.registry.invariants import Invariants, Violation
from tests.simulation.registry.loops import Process, deterministic
from tests.simulation.registry.network import address_of
from tests.simulation.registry.ports import dial
from tests.simulation.registry.site import Lan, Site
from tests.simulation.registry.world import World

LAN: Final = Lan(clients=("c1",))
RAFT: Final = evolve(chaos.RAFT, heartbeat=0.25, election_timeout=1.0)
"""Heartbeats are rarer than by default, which saves steps."""
PROGRAMS: Final = {"p1": LAN.servers, "p2": LAN.servers, "p3": LAN.clients, "p4": LAN.clients}
"""The agents that each program connects to."""
TTL_SECONDS: Final = 10.0
FAULT_SECONDS_MAX: Final = 3 * TTL_SECONDS
RECOVERY_SECONDS: Final = 20.0
EXCLUSIVE_KEY: Final = "leader"


@frozen
class Load:
    """A row. `block` numbers the block that has written it, and `value` counts its updates."""

    key: str
    block: int
    value: int = 0


@define
class Loads(Registry):
    """The registry of this scenario."""

    loads: KeptTable[Load] = Factory(KeptTable)

    @quorum.command
    def report(self, load: Load, holder: Holder) -> None:
        """Hold a row."""
        self.loads.hold(load.key, load, holder, ttl=TTL_SECONDS)


@define
class RowInvariants(Invariants):
    """Compares the rows with what the programs have put."""

    blocks: int = 0
    """The number of blocks so far."""
    exclusive_blocks: dict[int, KeptRow[Load]] = field(factory=dict)
    """The open exclusive blocks by their number."""
    highest_values: dict[int, int] = field(factory=dict)
    """The highest value that the servers have had of each block."""

    def first_row(self, key: str) -> Load:
        """Return the row of a new block."""
        self.blocks += 1
        return Load(key, self.blocks)

    def look(self, call: quorum.Call) -> None:
        """Check the rows after a command."""
        super().look(call)
        for row in self.truth.loads.values():
            if row.value < self.highest_values.get(row.block, 0):
                raise Violation("Backwards", f"{row} is back at {self.index}")
            self.highest_values[row.block] = row.value
        self.check_holders()

    def check_holders(self) -> None:
        """Check that no block relies on an exclusive row that is not its own."""
        row = self.truth.loads.get(EXCLUSIVE_KEY)
        for number, kept in self.exclusive_blocks.items():
            if not kept.lost and (row is None or row.block != number):
                raise Violation("Holders", f"block {number} runs, but the row is {row}")


@define(eq=False)
class Program(Site):
    """A machine that runs a program instead of an agent."""

    watch: RowInvariants = field(kw_only=True)
    agents: tuple[str, ...] = field(kw_only=True)
    is_reporting: bool = True
    """False while the program leaves its shared row as it is."""
    newest: Load | None = None
    """The shared row that the last process has last asked for."""
    is_leading: bool = False
    """True inside an exclusive block."""

    async def main(self, _process: Process) -> None:
        """Run the program until it is killed."""
        async with background_tasks() as nursery:
            client = await self._connect(nursery)
            nursery.start_soon(self._compete, client)
            await self._report(client)

    async def _connect(self, nursery: trio.Nursery) -> Client:
        """Do what `catalog.connect` does with a `cache_dir`, on the simulated network."""
        random = Random(self.network.random.getrandbits(64))
        connections = Connections(nursery, Handshake("", ""), random=random, open_stream=self._dial)
        addresses = [address_of(name) for name in self.agents]
        remote = RemoteAgent(
            connections, addresses, nursery, Loads, timeout=TIMEOUT_SECONDS, random=random
        )
        late_start = LateStart(remote)
        await late_start.connect()
        return Client(remote, late_start=late_start)

    async def _dial(self, where: str) -> trio.abc.Stream:
        to = parse_address(where)
        return await dial(self.network, self, to, lambda machine: machine.listeners.get(to))

    async def _report(self, client: Client) -> None:
        counts = self.watch.counts
        self.newest = row = self.watch.first_row(self.name)
        async with client.keep(Loads.report, row) as kept:
            counts["starts in an outage" if kept.lost else "starts"] += 1
            while True:
                await trio.sleep(client.random.uniform(0.0, client.random.choice((0.1, 5.0))))
                if not self.is_reporting:
                    continue
                self.newest = row = evolve(row, value=row.value + 1)
                is_stored = await kept.put(row)
                counts["rows stored" if is_stored else "rows deferred"] += 1
                if is_stored and self.watch.highest_values.get(row.block) != row.value:
                    raise Violation("Stored", f"the servers have never had {row}")

    async def _compete(self, client: Client) -> None:
        while True:
            await trio.sleep(client.random.uniform(0.5, 3.0))
            try:
                await self._lead(client)
            except RowLost:
                self.watch.counts["exclusive rows lost"] += 1

    async def _lead(self, client: Client) -> None:
        row = self.watch.first_row(EXCLUSIVE_KEY)
        async with client.keep(Loads.report, row, exclusive=True) as kept:
            self.watch.counts["exclusive rows held"] += 1
            self.watch.exclusive_blocks[row.block] = kept
            self.is_leading = True
            try:
                self.watch.check_holders()
                for value in range(1, client.random.randrange(2, 10)):
                    await trio.sleep(client.random.uniform(0.0, 3.0))
                    with suppress(quorum.Unavailable, quorum.Indeterminate):
                        await kept.put(evolve(row, value=value))
            finally:
                self.is_leading = False
                del self.watch.exclusive_blocks[row.block]


def run(seed: int, *, seconds: float = 120.0) -> chaos.Report:
    """Run a seed with at least `seconds` of faults and recoveries, and report any violation."""
    # The IDs of holders are random, and decide the order of the tables' rows.
    with deterministic(seed), chaos.quiet(), patch.object(os, "urandom", Random(seed).randbytes):
        observer = RowInvariants(lambda: world.now, Loads)
        world = World(Random(seed), config=_config_of, watchers={LAN: observer})
        return chaos.report_of(seed, world, [observer], partial(Run(world, observer).play, seconds))


def _config_of(name: str, datacenter: str) -> AgentConfig:
    return evolve(chaos.config_of(name, datacenter), gossip=AgentConfig(name).gossip, raft=RAFT)


class Run:
    """The agents and the programs of one seed, and what happens to them."""

    def __init__(self, world: World, observer: RowInvariants) -> None:
        self._world = world
        self._random = world.random
        self._observer = observer
        self._trial = chaos.Trial.of(world, LAN, observer, users=())
        self._programs = [
            Program(name, LAN, world.network, AgentConfig(name), watch=observer, agents=agents)
            for name, agents in PROGRAMS.items()
        ]
        for program in self._programs:
            world.sites[program.id] = program
            world.network.add(program)

    def play(self, seconds: float) -> None:
        """Alternate between faults and recoveries, and then end the programs."""
        world = self._world
        self._trial.begin()
        self._recover()
        until = world.now + seconds
        while world.now < until:
            self._inject_faults()
            self._recover()
        for program in self._programs:
            world.kill(program)
        world.run(2 * TTL_SECONDS)
        if left := list(self._observer.truth.loads):
            raise Violation("Leftover", f"no program runs, but the table has {left}")

    def _inject_faults(self) -> None:
        world, random, trial = self._world, self._random, self._trial
        for program in self._programs:
            program.is_reporting = True
        world.run(random.uniform(1.0, 5.0))
        if random.random() < 0.4:
            self._isolate_holder()
        if random.random() < 0.6:
            world.counts["outages of all servers"] += 1
            for name in LAN.servers:
                world.kill(trial.sites[name])
        faults = [trial.cut, trial.freeze, trial.crash, *[self._disturb_program] * 3]
        until = world.now + random.uniform(1.0, FAULT_SECONDS_MAX)
        while world.now < until:
            random.choice(faults)()
            world.run(random.uniform(0.2, 4.0))

    def _isolate_holder(self) -> None:
        """Let the exclusive row expire while the servers are well, so that a rival takes it."""
        holders = [program.id for program in self._programs if program.is_leading]
        self._world.counts["holders isolated"] += len(holders)
        self._world.network.cut(holders, LAN.machines)
        self._world.run(1.5 * TTL_SECONDS)

    def _disturb_program(self) -> None:
        world, random = self._world, self._random
        program = random.choice(self._programs)
        if (chance := random.random()) < 0.4:
            world.kill(program)
            world.start(program)
        elif chance < 0.7:
            world.freeze(program, random.uniform(0.0, 2 * TTL_SECONDS))
        else:
            world.network.cut([program.id], LAN.machines, one_way=random.random() < 0.3)

    def _recover(self) -> None:
        """End all faults. The rows stop changing first, so that no later `put` repairs them."""
        world = self._world
        self._trial.way.heal()
        self._trial.wake()
        for program in self._programs:
            program.is_reporting = False
            world.thaw(program)
            world.start(program)
        world.run(RECOVERY_SECONDS)
        for program in self._programs:
            self._check_newest(program)

    def _check_newest(self, program: Program) -> None:
        row, newest = self._observer.truth.loads.get(program.name), program.newest
        if row == newest:
            return
        was_stored = newest and self._observer.highest_values.get(newest.block) == newest.value
        if not (row and newest and was_stored and row.block < newest.block):
            raise Violation("Newest", f"the row is {row}, and not {newest}")
        self._world.counts["rows replaced by a predecessor"] += 1
