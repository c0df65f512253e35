"""The scenario for one data centre: its phases, time limits and checks.

Every wait has a time limit. If the cluster or the services do not start, the scenario ends with
`Failure`. Later problems are recorded as failed checks and the scenario continues, so one run shows
all of them.
"""

from __future__ import annotations

import trio
from attrs import define, field

from catalog_agent.demo.cluster import AgentProcess, Cluster
from catalog_agent.demo.consumer_monitor import ConsumerMonitor
from catalog_agent.demo.load import Ledger, Writer, start_writers, stop_writers
from catalog_agent.demo.processes import Child
from catalog_agent.demo.scene import Scene
from catalog_agent.demo.verify import count_lost, count_lost_at
from catalog_agent.exit_status import Failure

START_SECONDS = 120.0
"""The time limit for startup. Python starts slowly on a busy machine."""
RECOVER_SECONDS = 60.0
"""The time limit for each recovery, except from a node failure."""
NODE_SECONDS = 90.0
"""The time limit for detecting a node failure. With few members a suspicion lasts longer."""
CLIENTS = ("app", "edge")
"""The client agents. The first one is never killed; any server may be, because any may lead."""
WITHOUT_AGENT = "words-5"
"""The provider that knows only the servers. It is never killed."""
WRITERS = 8
CALLS = 20
"""Calls that the consumer must still get answered after the last kill."""


@define(eq=False)
class Story:
    """One run of the demo."""

    scene: Scene
    cluster: Cluster
    nursery: trio.Nursery
    """The nursery for background tasks."""
    seconds: float
    """The duration of the load phase without failures."""
    monitor: ConsumerMonitor = field(init=False)
    ledger: Ledger = field(factory=Ledger)
    writers: list[Writer] = field(factory=list)
    providers: dict[str, tuple[AgentProcess | None, Child]] = field(factory=dict)
    """The providers, each with the agent at which it is registered, if it has one."""
    old_leader: AgentProcess = field(init=False)
    """The server that was killed."""

    async def play(self) -> None:
        """Go through all phases.

        Raises:
            Failure: the cluster or the services did not start.

        """
        await self.scene.play(
            {
                "start the cluster": self._start_cluster,
                "start the services": self._start_services,
                "load": self._run_load,
                "kill the leader": self._kill_leader,
                "kill a provider": self._kill_provider,
                "kill a node": self._kill_node,
                "restart the old leader": self._restart,
                "check everything": self._check,
            }
        )

    # Startup.

    async def _start_cluster(self) -> None:
        scene = self.scene
        cluster = self.cluster
        with trio.move_on_after(START_SECONDS):
            await cluster.start()
            self.nursery.start_soon(cluster.supervisor.watch)
            for agent in cluster.servers.values():
                self.nursery.start_soon(cluster.observe, agent)
            where = ", ".join(server.address for server in cluster.servers.values())
            scene.tell(
                f"{cluster.size} servers started: {where}; client agents {', '.join(CLIENTS)}"
            )
            leader = scene.summary.leader_before = (await cluster.wait_leader()).name
            scene.tell(f"{leader} leads, in term {scene.servers[leader].term}", "good")
            cluster.announce_page(cluster.clients["app"])
            await cluster.wait_edge()
            return
        what = "leader" if scene.summary.leader_before is None else "answer from the client agent"
        raise Failure(f"no {what} within {START_SECONDS:.0f} s of the start")

    async def _start_services(self) -> None:
        scene = self.scene
        cluster = self.cluster
        app = cluster.clients["app"]
        for number, agent in enumerate([app, app, cluster.edge, cluster.edge], 1):
            self._start_provider(f"words-{number}", agent)
        self._start_provider(WITHOUT_AGENT, None)
        scene.tell(f"{WITHOUT_AGENT} has no agent, and sends heartbeats to the servers")
        self.monitor = ConsumerMonitor(scene.consumer)
        self.monitor.start(cluster.supervisor, self.nursery, "--agent", app.address)
        with trio.move_on_after(START_SECONDS):
            await self.monitor.wait_list(has=frozenset(self.providers))
            scene.tell(f"the consumer found {', '.join(self.providers)} and calls them", "good")
            return
        missing = sorted(set(self.providers) - self.monitor.sees)
        raise Failure(
            f"within {START_SECONDS:.0f} s the consumer did not find {', '.join(missing)}"
        )

    def _start_provider(self, name: str, agent: AgentProcess | None) -> None:
        servers = ",".join(server.address for server in self.cluster.servers.values())
        registry = ("--agent", agent.address) if agent else ("--servers", servers)
        child = self.cluster.supervisor.start(
            name, "catalog_agent.demo.provider", *registry, "--name", name
        )
        self.providers[name] = (agent, child)

    async def _run_load(self) -> None:
        scene = self.scene
        ledger = self.ledger
        scene.ledgers["writers"] = ledger
        names = [f"w{number}" for number in range(WRITERS)]
        self.writers = start_writers(self.nursery, names, ledger, self.cluster.addresses)
        scene.tell(
            f"{WRITERS} writers begin to write keys, for {self.seconds:g} s without failures"
        )
        started_at = trio.current_time()
        await trio.sleep(self.seconds)
        with trio.move_on_after(RECOVER_SECONDS):  # on a slow machine, the writers still connect
            await ledger.wait_acknowledged(begun_after=started_at)
        count = len(ledger.acknowledged)
        scene.check(count > 0, f"no write was acknowledged within {RECOVER_SECONDS:g} s")
        scene.tell(f"{count:,} writes acknowledged")

    # Failures.

    async def _kill_leader(self) -> None:
        scene = self.scene
        with trio.move_on_after(RECOVER_SECONDS) as waited:
            old = self.old_leader = await self.cluster.confirm_leader()
        if waited.cancelled_caught:
            raise Failure(f"no server has led within {RECOVER_SECONDS:.0f} s, so none was killed")
        self.cluster.kill(old)
        scene.summary.leader_before = old.name
        scene.tell(f"SIGKILL to the leader, {old.name}", "kill")
        killed = trio.current_time()
        scene.summary.failover_s = await scene.within(
            RECOVER_SECONDS,
            lambda: self.ledger.wait_acknowledged(begun_after=killed),
            "no write was acknowledged after the kill of the leader",
            "the next write was acknowledged",
        )

        async def lead() -> None:
            scene.summary.leader_after = (await self.cluster.wait_leader()).name

        if await scene.within(RECOVER_SECONDS, lead, "no server took the lead") is not None:
            term = scene.servers[str(scene.summary.leader_after)].term
            scene.tell(f"{scene.summary.leader_after} leads, in term {term}", "good")

    async def _kill_provider(self) -> None:
        scene = self.scene
        name = min(name for name, (at, _) in self.providers.items() if at is self.cluster.edge)
        scene.tell(f"SIGKILL to the provider {name}; its agent's HTTP check must notice", "kill")
        self.providers[name][1].kill()
        scene.summary.provider_removed_s = await self._wait_removed({name}, RECOVER_SECONDS)

    async def _kill_node(self) -> None:
        scene = self.scene
        edge = self.cluster.edge
        colocated = {
            name for name, (at, child) in self.providers.items() if at is edge and child.alive
        }
        names = ", ".join(sorted(colocated))
        scene.tell(
            f"SIGKILL to the node {edge.name}: its agent and {names}; gossip must notice",
            "kill",
        )
        self.cluster.kill(edge)
        for name in sorted(colocated):
            self.providers[name][1].kill()
        scene.summary.node_removed_s = await self._wait_removed(colocated, NODE_SECONDS)

    async def _wait_removed(self, names: set[str], limit: float) -> float | None:
        who = ", ".join(sorted(names))
        staying = frozenset(name for name, (_, child) in self.providers.items() if child.alive)

        async def gone() -> None:
            await self.monitor.wait_list(has=staying, lacks=frozenset(names))

        killed = trio.current_time()
        unused = await self.scene.within(
            limit,
            lambda: self.monitor.wait_unused(frozenset(names)),
            f"{who} still got calls",
            f"the consumer stopped calling {who}",
        )
        failure = f"{who} was killed and did not leave the consumer's list"
        if await self.scene.within(limit, gone, failure) is not None:
            took = trio.current_time() - killed
            self.scene.tell(f"the registry reported it after {took:.2f} s", "good")
        return unused

    # Restart and final checks.

    async def _restart(self) -> None:
        scene = self.scene
        old = self.old_leader
        target = max(state.commit for state in scene.servers.values())
        had = scene.servers[old.name].applied
        scene.tell(
            f"{old.name} starts again on its disk; {target - had:,} entries were committed "
            f"without it"
        )
        self.cluster.launch(old)
        scene.summary.catch_up_s = await scene.within(
            RECOVER_SECONDS,
            lambda: self.cluster.wait_applied(old, target),
            f"the restarted {old.name} did not catch up",
            f"{old.name} caught up",
        )

    async def _check(self) -> None:
        await self.scene.within(
            RECOVER_SECONDS,
            lambda: self.monitor.wait_calls(CALLS),
            f"the consumer did not get {CALLS} more calls answered after the last kill",
        )
        await stop_writers(self.writers)
        survivors = frozenset(name for name, (_, child) in self.providers.items() if child.alive)
        self.monitor.check(self.scene, sees=survivors, blameless=survivors)
        if WITHOUT_AGENT in self.monitor.dropped:
            self.scene.fail(f"{WITHOUT_AGENT} left the consumer's list, although it was running")
        else:
            self.scene.tell(f"{WITHOUT_AGENT} stayed listed throughout, without an agent", "good")
        await self._check_writes()

    async def _check_writes(self) -> None:
        scene = self.scene
        old = self.old_leader
        written = self.ledger.acknowledged
        other = next(server for server in self.cluster.servers.values() if server is not old)
        lost = await count_lost(written, other.address)
        scene.summary.lost_writes = lost
        scene.check(lost == 0, f"{lost} of {len(written)} acknowledged writes are lost")
        if lost == 0:
            scene.tell(f"all {len(written):,} acknowledged writes read back (linearizable)", "good")
        if scene.summary.catch_up_s is None:
            return
        final = max(self.ledger.index, *(state.commit for state in scene.servers.values()))
        level = await scene.within(
            RECOVER_SECONDS,
            lambda: self.cluster.wait_applied(old, final),
            f"the restarted {old.name} did not apply all that was committed",
        )
        if level is None:
            return
        lost = await count_lost_at(written, old.http)
        scene.check(lost == 0, f"{old.name} itself lacks {lost} of the acknowledged writes")
        if lost == 0:
            scene.tell(f"{old.name} itself has all of them too (read from its own copy)", "good")
