"""Runs one seed: injects faults, then repairs a majority and requires progress.

The first phase checks safety. The second leaves a minority as broken as it is and repairs the rest:
within a bound there must be a leader, a new write must be acknowledged, all healthy servers must
have the same log, and every call must have been answered (liveness). The third phase repairs the
minority too: each member must catch up, and each voter's disk must count. An election starts all
replication afresh and would hide a fault, so that must happen under the same leader.

At the end the clients' history is put to the linearizability checker, and the log is replayed on a
fresh machine, entry by entry: it must give the same results.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable
from functools import partial
from random import Random

from attrs import define

from quorum._config import Config
from quorum._core.effects import Role
from quorum._core.messages import Members, Term
from quorum._machine.state_machine import StateMachine
from quorum.testing._determinism import CAUSES, state_bytes
from quorum.testing._divergence import describe_divergence
from quorum.testing._linearizability import SearchLimitExceeded
from tests.simulation.raft.world.clients import Call, Client, Outcome, Session
from tests.simulation.raft.world.faults import Faults, Pace, draw_config
from tests.simulation.raft.world.invariants import Violation
from tests.simulation.raft.world.linearizability import unexplained
from tests.simulation.raft.world.logs import View
from tests.simulation.raft.world.machines import ListsWorkload, Workload
from tests.simulation.raft.world.nemesis import Nemesis
from tests.simulation.raft.world.node import Node
from tests.simulation.raft.world.report import Finding, Report
from tests.simulation.raft.world.trace import Trace
from tests.simulation.raft.world.world import World

STEPS = 2_000
"""The default number of steps in the first phase."""

CLIENTS_MAX = 4
"""Clients at a time; each seed draws how many."""

WAIT_MAX = 100
"""Election timeouts that a repaired majority may take to recover."""


def run(
    seed: int,
    *,
    steps: int = STEPS,
    nodes: int = 3,
    machine: Callable[[], StateMachine] | None = None,
    command: Callable[[Random], bytes] | None = None,
    faults: Faults | None = None,
    config: Config | None = None,
    trace: bool = False,
) -> Report:
    """Run one seed; equal arguments give equal runs, to the last bit.

    To try a machine of your own, give `machine`, which makes an empty one, and `command`, which
    draws a command; `report.violations` is then empty if every replica gave the same results and
    reached the same state through crashes, snapshots, partitions and elections, and no client
    received a wrong answer. `faults` and `config` are drawn from the seed unless given.
    """
    if (machine is None) != (command is None):
        raise TypeError("a machine of your own needs commands of your own: give both or neither")
    workload = None if machine is None or command is None else Workload(machine, command)
    return prepare(
        seed, steps=steps, nodes=nodes, workload=workload, faults=faults, config=config, trace=trace
    ).report()


def prepare(
    seed: int,
    *,
    steps: int,
    nodes: int = 3,
    workload: Workload | None = None,
    faults: Faults | None = None,
    config: Config | None = None,
    trace: bool = False,
) -> Trial:
    """Create a trial. Settings that are not given are drawn from the seed."""
    random = Random(seed)
    workload = ListsWorkload.draw(random) if workload is None else workload
    config = draw_config(random) if config is None else config
    faults = Faults.draw(random) if faults is None else faults
    names = [f"n{number}" for number in range(1, nodes + 3)]
    world = World(
        random,
        members=Members(voters=tuple(names[:nodes])),
        spares=names[nodes:] if "members" in faults.timed else (),
        config=config,
        faults=faults,
        pace=Pace.draw(random, config.election_timeout),
        priorities=random.choice(((1.0,), (1.0,), (1.0, 0.5, 0.25))),
        workload=workload,
        trace=Trace(keep=trace),
    )
    return Trial(seed, steps, nodes, world, Nemesis(world))


@define
class Trial:
    """The run of one seed, event by event."""

    seed: int
    steps: int
    size: int
    world: World
    nemesis: Nemesis
    stopped: bool = False
    """True once clients must stop making requests."""

    def report(self) -> Report:
        """Run the trial to its end and return the report."""
        world, report = self.world, Report(seeds=1)
        try:
            self._chaos()
            self._settle()
            self._check_history()
        except Violation as violation:
            report.violations.append(self._finding(violation.promise, violation.detail))
        except Exception as error:  # noqa: BLE001 - whatever a core or machine raises is a finding
            report.violations.append(self._finding("No exception", where(error)))
        report.steps, report.inputs = world.steps, world.inputs
        report.commits = world.observer.commit
        report.operations = world.clients.counts
        report.faults, report.events = world.counts, world.observer.counts
        report.simulated = report.shortest = world.now
        report.digests[self.seed] = world.trace.digest
        report.timeline = world.trace.records
        return report

    def _finding(self, promise: str, detail: str) -> Finding:
        replay = (
            f"python -m tests.simulation raft --first {self.seed} --seeds 1 --steps {self.steps} "
            f"--nodes {self.size} --trace"
        )
        world = self.world
        world.trace.note(world.now, "", f"VIOLATION of {promise}: {detail}")
        return Finding(self.seed, world.steps, world.now, promise, detail, replay)

    # Phase 1

    def _chaos(self) -> None:
        """Run the clients while faults are injected."""
        self._begin_clients()
        self.nemesis.begin()
        while self.world.steps < self.steps:
            self.world.advance()

    def _begin_clients(self) -> None:
        world = self.world
        known = isinstance(world.workload, ListsWorkload)
        random = world.random
        for number in range(random.randint(1, CLIENTS_MAX)):
            # At least one client must write.
            reads = random.choice((0.1, 0.3, 1.0) if number else (0.1, 0.3))
            client = Client(reads, random.choice((0.0, 0.5, 1.0)))
            if known and random.random() < 0.4:
                client.session = Session()
            world.after(world.spread(world.pace.think), self._client, client)

    def _client(self, client: Client) -> None:
        """Let one client start a call, keep waiting, or time out."""
        if self.stopped:
            return
        world = self.world
        calls = client.calls
        timeout = world.config.election_timeout * 3
        if not any(call.outcome is Outcome.OPEN and call.trying for call in calls):
            client.calls = self._call(client)
        elif world.now - calls[0].tried > timeout:
            world.clients.abandoned(calls)
        # A client backs off after a refusal.
        failed = any(call.outcome is Outcome.FAILED for call in calls)
        world.after(world.spread(world.pace.think * (5 if failed else 1)), self._client, client)

    def _call(self, client: Client) -> list[Call]:
        """Call the server that answered last, or else the presumed leader, or a random one.

        Clients that stay with a deposed leader test whether it serves stale data.
        """
        world, before, session = self.world, client.calls, client.session
        name = world.random.choice(list(world.nodes))
        if before and before[0].outcome is Outcome.OK and before[0].node in world.nodes:
            name = before[0].node
        elif world.leader is not None and not world.nodes[world.leader].frozen:
            name = world.leader if world.random.random() < 0.7 else name
        node = world.nodes[name]
        if not node.up:
            return []
        if session is not None and (session.asking or world.random.random() < 0.8):
            event, calls = world.clients.ask_in(session, name, world.now)
        else:
            event, calls = world.clients.ask(
                client,
                name,
                world.now,
                lambda age: world.observer.commit_at(max(0.0, world.now - age / node.rate)),
                world.config.election_timeout * world.random.random(),
            )
        world.post(node, event)
        return calls

    # Phase 2

    def _settle(self) -> None:
        world = self.world
        protected = world.config.tuning.pre_vote and world.config.tuning.check_quorum
        changing = "members" in world.faults.timed
        whole = self.nemesis.freeze()
        if changing and not protected:
            return  # without both, a removed server may disturb the others for ever (thesis 4.2.3)
        begin = world.now
        limit = begin + WAIT_MAX * world.config.election_timeout
        self._wait(limit, partial(self._acknowledged_since, begin), "a new write is acknowledged")
        self.stopped = True
        self._wait(limit, partial(self._converged, whole), "all healthy servers agree")
        self._wait(limit, partial(self._answered, whole), "every call is answered")
        self._wait(limit, lambda: self._leading_term() > 0, "a healthy server leads")
        if not world.counts["majority of disks lost"]:
            self._heal()

    def _wait(self, limit: float, done: Callable[[], bool], what: str) -> None:
        world = self.world
        while not done():
            for _ in range(20):
                world.advance()
            if world.now > limit:
                if world.counts["members"] and self.nemesis.needs_lost_disk():
                    world.counts["majority of disks lost"] = 1
                    return
                roles = ", ".join(
                    f"{name} {view.role.value} t{view.term} c{view.commit}"
                    for name, view in world.observer.views.items()
                )
                raise Violation("Liveness", f"not within {WAIT_MAX} timeouts: {what} ({roles})")

    def _acknowledged_since(self, begin: float) -> bool:
        calls = self.world.clients.calls
        return any(
            call.outcome is Outcome.OK and call.unique is not None and call.invoked > begin
            for call in calls[-500:]
        )

    def _converged(self, whole: list[Node]) -> bool:
        world = self.world
        return not self._members().joint and all(
            node.applied == world.observer.commit == world.observer.views[node.id].log.last
            for node in self._wanted(whole)
        )

    def _answered(self, whole: list[Node]) -> bool:
        """Return True if no call is pending at a healthy server, even a removed one."""
        names = [node.id for node in whole]
        return not any(
            call.outcome is Outcome.OPEN and call.trying and call.node in names
            for call in self.world.clients.calls
        )

    def _members(self) -> Members:
        """Return the configuration of the most advanced healthy server."""
        return max(self._healthy_views(), key=lambda view: view.commit).members[1]

    def _healthy_views(self) -> list[View]:
        views = self.world.observer.views.items()
        return [view for name, view in views if not self.world.nodes[name].frozen]

    def _wanted(self, whole: list[Node]) -> list[Node]:
        """Return the servers that must converge. Removed servers receive no more entries."""
        return [node for node in whole if node.id in self._members().everyone]

    # Phase 3

    def _heal(self) -> None:
        world = self.world
        views, everyone = world.observer.views, list(world.nodes.values())
        term = self._leading_term()
        # A server that returns with a newer term deposes the leader (Figure 2), and so can any
        # server without PreVote.
        is_newest = all(view.term <= term for view in views.values())
        must_stay = is_newest and world.config.tuning.pre_vote
        self.nemesis.thaw()
        limit = world.now + WAIT_MAX * world.config.election_timeout
        self._wait(limit, self._all_disks_count, "the disk of each voter counts")
        self._wait(limit, partial(self._converged, everyone), "each member catches up")
        if term in world.transferred_terms:
            return  # a TimeoutNow from the first phase starts an election, however late it arrives
        if must_stay and any(view.term > term for view in views.values()):
            raise Violation("Liveness", f"the members did not catch up under the leader of {term=}")
        world.observer.counts["healed under the same leader"] += must_stay

    def _leading_term(self) -> Term:
        """Return the newest term that a healthy server leads; 0 if none leads."""
        terms = [view.term for view in self._healthy_views() if view.role is Role.LEADER]
        return max(terms, default=0)

    def _all_disks_count(self) -> bool:
        members, nodes = self._members(), self.world.nodes
        return not members.joining and all(
            members.counts(name, nodes[name].disk.server_id) for name in members.voters
        )

    # Verdict

    def _check_history(self) -> None:
        """Run the checks that need the complete history."""
        world = self.world
        if isinstance(world.workload, ListsWorkload):
            try:
                key = unexplained(world.clients.history())
            except SearchLimitExceeded:
                world.counts["history too concurrent to decide"] += 1
            else:
                if key is not None:
                    raise Violation("Linearizability", f"no order explains what clients saw: {key}")
        machine = world.workload.machine()
        results = world.observer.results()
        for index in sorted(world.applied):
            (result,) = machine.apply(world.applied[index])
            if index in results and results[index] != result:
                raise Violation(
                    "State Machine Safety",
                    f"entry {index} gave {results[index]!r}, and {result!r} in a replay: {CAUSES}",
                )
        last, replayed = max(world.applied, default=0), state_bytes(machine)
        for node in world.nodes.values():
            if node.up and node.applied >= last and state_bytes(node.machine) != replayed:
                how = describe_divergence(world.applied, last, state_bytes(node.machine), replayed)
                raise Violation("State Machine Safety", f"{node.id} differs from a replay {how}")


def where(error: Exception) -> str:
    """Describe an exception and its location; show the source line if it has no message."""
    last = next(iter(traceback.extract_tb(error.__traceback__)[-1:]), None)
    if last is None:
        return f"{type(error).__name__}: {error}"
    return f"{type(error).__name__} in {last.name}, line {last.lineno}: {str(error) or last.line}"
