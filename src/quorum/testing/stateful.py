"""A hypothesis state machine whose commands run on a simulated cluster under faults.

    class Counting(ClusterRules):
        machine = Counter
        total = 0

        @rule(number=integers(1, 9))
        def add(self, number):
            self.total += number
            assert self.do(Counter.add, number) == self.total

    TestCounting = Counting.TestCase

Between your rules hypothesis crashes servers, disconnects them and lets time pass, but a majority
always remains. So each command is applied exactly once and has a result, and your model can be that
simple. Hypothesis shrinks a failing run to the fewest rules and faults.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar, Concatenate, NoReturn, ParamSpec, TypeVar

from hypothesis.stateful import RuleBasedStateMachine, rule
from hypothesis.strategies import integers, sampled_from

from quorum.config import Config
from quorum.machine.session_requests import command_request, open_request
from quorum.machine.state_machine import succeeded
from quorum.objects.commands import command_of
from quorum.testing.machine_under_test import MachineUnderTest, in_sessions, inside
from quorum.testing.simulation.clients import Call, Outcome
from quorum.testing.simulation.faults import Faults
from quorum.testing.simulation.invariants import Violation
from quorum.testing.simulation.trial import PATIENCE, prepare, where

P = ParamSpec("P")
R = TypeVar("R")

SERVERS = ("n1", "n2", "n3")
"""The servers, of which one at a time may be disconnected."""

CONFIG = Config(heartbeat=0.2, election_timeout=0.5, snapshot_entries=3, tail_entries=0)
"""Snapshots after every few commands, so that each restarted server restores one, and few
heartbeats, because hypothesis runs hundreds of such clusters."""


class ClusterRules(RuleBasedStateMachine):
    """The base class for your rules; see `quorum.testing.stateful`."""

    machine: ClassVar[Callable[[], Any]]
    """Makes an empty state machine, or a new object with commands: a class or `staticmethod`."""

    def __init__(self) -> None:
        super().__init__()
        made = type(self).machine
        self._trial = prepare(
            0,
            steps=0,
            nodes=len(SERVERS),
            workload=MachineUnderTest(in_sessions(made)),
            faults=Faults(),
            config=CONFIG,
        )
        self._trial.clients = False
        self._world = self._trial.world
        self._broken = False
        """True after a violation; later results mean nothing."""
        self._sequence = 0
        self._session: int = self._settle(open_request())[0]

    def propose(self, command: bytes) -> Any:
        """Have a command applied exactly once; return its result, or raise as `Server.propose`."""
        self._sequence += 1
        number = self._sequence
        return succeeded(self._settle(command_request(self._session, number, number, command)))

    def do(self, command: Callable[Concatenate[Any, P], R], *args: P.args, **kwargs: P.kwargs) -> R:
        """Have a command of an object applied exactly once, as `Replica.do`."""
        known = command_of(command)
        result: R = known.decode_result(self.propose(known.encode((), known.version, args, kwargs)))
        return result

    @property
    def machines(self) -> list[Any]:
        """The state machines of the running servers, for invariants; some may lag behind."""
        return [inside(node.machine) for node in self._world.nodes.values() if node.up]

    # Faults.

    @rule(server=sampled_from(SERVERS))
    def crash(self, server: str) -> None:
        """Kill a server, which soon restarts from its disk."""
        self._world.crash(self._world.nodes[server], "crash")

    @rule(server=sampled_from(SERVERS))
    def cut_off(self, server: str) -> None:
        """Disconnect one server from the others, until another one is disconnected, or `heal`."""
        self.heal()
        self._world.network.isolate([server], SERVERS)

    @rule()
    def heal(self) -> None:
        """Connect all servers."""
        self._world.network.heal()

    @rule(timeouts=integers(1, 5))
    def wait(self, timeouts: int) -> None:
        """Let some election timeouts pass."""
        self._pass(timeouts)

    def teardown(self) -> None:
        """Repair the cluster and compare all replicas with a machine that ran each command once."""
        found = [] if self._broken else self._trial.report().violations
        if found:
            _fail(f"{found[0].promise}: {found[0].detail}")

    # Helpers.

    def _pass(self, timeouts: float, call: Call | None = None) -> None:
        """Let time pass, at most until this call has ended."""
        until = self._world.now + timeouts * CONFIG.election_timeout
        while self._world.now < until and (call is None or call.outcome is Outcome.OPEN):
            self._advance()

    def _advance(self) -> None:
        problem = ""
        try:
            self._world.advance()
        except Violation as violation:
            problem = str(violation)
        except Exception as error:  # noqa: BLE001 - whatever the machine raises
            problem = where(error)
        if problem:
            self._broken = True
            _fail(problem)

    def _settle(self, request: bytes) -> Any:
        """Send a request to one server after another until it has a result."""
        world = self._world
        limit = world.now + PATIENCE * CONFIG.election_timeout
        name = world.leader
        while world.now < limit:
            node = world.nodes[name or world.random.choice(SERVERS)]
            event, call = world.clients.write(node.id, world.now, request)
            world.post(node, event)
            self._pass(1, call)
            if call.outcome is Outcome.OK:
                return call.result
            world.clients.abandoned([call])
            name = call.refusal.leader if call.refusal is not None else None
            self._pass(0.1)
        raise Violation("Liveness", f"no answer within {PATIENCE} election timeouts")


def _fail(what: str) -> NoReturn:
    """Raise always from the same line: hypothesis shrinks errors of each line separately."""
    raise AssertionError(what)
