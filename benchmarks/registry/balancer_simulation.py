"""Compares the load balancer with plain round robin under faults, in virtual time.

Four consumers call five instances for 40 s. Each instance has four workers and a queue, and takes
40 ms per request on average. A fault lasts from second 5 to second 30. Requests are not idempotent
unless a scenario says so, because retries would hide bad choices. Plain round robin only follows
the registry and tries the next instance if a connection is refused. All policies receive the same
requests at the same times.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from itertools import count
from random import Random
from typing import Final, Literal, TypeAlias

from attrs import Factory, define, frozen

from catalog_balancer import BalancerConfig, Endpoint, Failure, Pool
from catalog_balancer.pool import Attempt

INSTANCES: Final = 5
CONSUMERS: Final = 4
WORKERS: Final = 4
WORK_SECONDS: Final = 0.04
CAPACITY: Final = INSTANCES * WORKERS / WORK_SECONDS
"""Requests per second."""
SECONDS, FAULT_BEGINS, FAULT_ENDS = 40.0, 5.0, 30.0
TIMEOUT_SECONDS: Final = 1.0
NETWORK_SECONDS: Final = 0.001
DISCOVERY_SECONDS: Final = 0.3
"""The time until consumers learn of a change in the registry."""

Policy: TypeAlias = Literal["plain", "round_robin", "least_loaded"]
POLICIES: Final[tuple[Policy, ...]] = ("plain", "round_robin", "least_loaded")
Reply: TypeAlias = Callable[[str], None]
"""Takes the end of an attempt: empty for a success, a status, or the reason for no answer."""


@frozen
class Fault:
    """The behaviour of an instance."""

    errors: float = 0.0
    """The share of requests that get status 500 at once."""
    broken: float = 0.0
    """The share of responses whose body breaks off."""
    slowdown: float = 1.0
    frozen: bool = False


@frozen
class Scenario:
    """A load, and the faults of some instances by their numbers."""

    faults: Mapping[int, Fault] = Factory(dict)
    load: float = 0.5
    """The requests, as a share of the capacity of healthy instances."""
    queue_max: int = 1000
    """An instance answers 503 while this many requests wait."""
    idempotent: bool = False
    drain: float | None = None
    """For a rolling deployment, the seconds between a deregistration and the end of the port."""


SCENARIOS: Final = {
    "fast errors at one": Scenario({0: Fault(errors=1)}),
    "fast errors at three": Scenario(dict.fromkeys(range(3), Fault(errors=1))),
    "30 % errors at one": Scenario({0: Fault(errors=0.3)}),
    "20 % errors at all": Scenario(dict.fromkeys(range(INSTANCES), Fault(errors=0.2))),
    "one ten times slower": Scenario({0: Fault(slowdown=10)}),
    "one frozen": Scenario({0: Fault(frozen=True)}),
    "three frozen": Scenario(dict.fromkeys(range(3), Fault(frozen=True)), load=0.3),
    "broken bodies at one": Scenario({0: Fault(broken=0.5)}),
    "5 % broken bodies at all": Scenario(
        dict.fromkeys(range(INSTANCES), Fault(broken=0.05)), load=0.8
    ),
    "overload with 503": Scenario(load=1.2, queue_max=4),
    "overload with 503, GET": Scenario(load=1.2, queue_max=4, idempotent=True),
    "overload with 503, one slower": Scenario({0: Fault(slowdown=2)}, load=0.95, queue_max=8),
    "rolling deployment": Scenario(drain=1.0),
    "rolling deployment, no drain": Scenario(drain=0.0),
}


class Clock:
    """Runs functions in the order of their virtual times."""

    def __init__(self) -> None:
        self.now = 0.0
        self._events: list[tuple[float, int, Callable[[], object]]] = []
        self._numbers = count()

    def after(self, seconds: float, function: Callable[[], object]) -> None:
        """Call a function later."""
        heapq.heappush(self._events, (self.now + seconds, next(self._numbers), function))

    def run(self) -> None:
        """Run until nothing is left to call."""
        while self._events:
            self.now, _, function = heapq.heappop(self._events)
            function()


@frozen
class Request:
    """Its luck is drawn beforehand, so that an error of all instances hits each policy equally."""

    work: float
    luck: float


@define
class Instance:
    """A server with workers and a queue. It does not notice that a caller has given up.

    After its port is closed it still finishes the requests that it has.
    """

    clock: Clock
    fault: Fault
    queue_max: int
    is_open: bool = True
    busy: int = 0
    queue: deque[tuple[Request, Reply]] = Factory(deque)

    @property
    def behaviour(self) -> Fault:
        """The fault while it lasts, and otherwise none."""
        return self.fault if FAULT_BEGINS <= self.clock.now < FAULT_ENDS else Fault()

    def receive(self, request: Request, reply: Reply) -> None:
        """Refuse, queue or swallow a request."""
        if not self.is_open:
            reply("refused")
        elif request.luck < self.behaviour.errors:
            reply("500")
        elif len(self.queue) >= self.queue_max:
            reply("503")
        elif not self.behaviour.frozen:
            self.queue.append((request, reply))
            self._work()

    def _work(self) -> None:
        if self.queue and self.busy < WORKERS:
            self.busy += 1
            request, reply = self.queue.popleft()
            seconds = request.work * self.behaviour.slowdown
            self.clock.after(seconds, partial(self._answer, request, reply))

    def _answer(self, request: Request, reply: Reply) -> None:
        self.busy -= 1
        reply("" if request.luck >= self.behaviour.broken else "reset")
        self._work()


class Simulation:
    """One scenario under one policy."""

    def __init__(self, scenario: Scenario, policy: Policy, seed: int) -> None:
        self.requests = self.failed = 0
        self._scenario, self._policy, self._random = scenario, policy, Random(seed)
        self._clock = Clock()
        config = BalancerConfig(policy="round_robin" if policy == "plain" else policy)
        self._pools = [Pool("web", config, Random(f"{seed} {n}")) for n in range(CONSUMERS)]
        self._turns = [count(n) for n in range(CONSUMERS)]
        self._instances = [
            Instance(self._clock, scenario.faults.get(n, Fault()), scenario.queue_max)
            for n in range(2 * INSTANCES)
        ]
        self._listed: list[int] = []
        self._publish(0)

    def run(self) -> Simulation:
        """Send all requests, and wait for their ends."""
        clock, drain = self._clock, self._scenario.drain
        for old in range(INSTANCES if drain is not None else 0):
            begins = FAULT_BEGINS + old * (FAULT_ENDS - FAULT_BEGINS) / INSTANCES
            clock.after(begins + DISCOVERY_SECONDS, partial(self._publish, old + 1))
            clock.after(begins + (drain or 0), partial(self._close, old))
        self._arrive()
        clock.run()
        return self

    def _close(self, number: int) -> None:
        self._instances[number].is_open = False

    def _publish(self, first: int) -> None:
        self._listed = list(range(first, first + INSTANCES))
        for pool in self._pools:
            pool.update(Endpoint(str(number), "10.0.0.1", number) for number in self._listed)

    def _arrive(self) -> None:
        random, now = self._random, self._clock.now
        request = Request(random.expovariate(1 / WORK_SECONDS), random.random())
        consumer = random.randrange(CONSUMERS)
        self.requests += 1
        if self._policy == "plain":
            self._send_plain(consumer, request)
        else:
            attempt = self._pools[consumer].start(now=now)
            assert attempt is not None, "there are always instances"
            self._send_balanced(self._pools[consumer], request, [attempt])
        if now < SECONDS:
            self._clock.after(random.expovariate(self._scenario.load * CAPACITY), self._arrive)

    def _send(self, number: int, request: Request, ended: Reply) -> None:
        waiting = [ended]

        def reply(failure: str) -> None:
            if waiting:
                waiting.pop()(failure)

        self._clock.after(NETWORK_SECONDS, partial(self._instances[number].receive, request, reply))
        self._clock.after(TIMEOUT_SECONDS, partial(reply, "timeout"))

    def _send_plain(self, consumer: int, request: Request) -> None:
        def ended(failure: str) -> None:
            if failure == "refused":
                self._send_plain(consumer, request)
            else:
                self.failed += bool(failure)

        self._send(self._listed[next(self._turns[consumer]) % INSTANCES], request, ended)

    def _send_balanced(self, pool: Pool, request: Request, attempts: list[Attempt]) -> None:
        def ended(failure: str) -> None:
            kind = Failure.SERVER_ERROR if failure.isdecimal() else Failure.NO_ANSWER
            pool.finish(attempts[-1], now=self._clock.now, failure=failure, kind=kind)
            if failure == "refused" or (self._scenario.idempotent and failure not in ("", "500")):
                again = pool.retry(attempts, now=self._clock.now)
                if isinstance(again, Attempt):
                    self._send_balanced(pool, request, [*attempts, again])
                    return
            self.failed += bool(failure)

        self._send(attempts[-1].endpoint.port, request, ended)


def simulate(name: str, seed: int = 1) -> dict[str, int]:
    """Return the requests of a scenario, and the failed ones under each policy."""
    runs = {policy: Simulation(SCENARIOS[name], policy, seed).run() for policy in POLICIES}
    failed: dict[str, int] = {policy: run.failed for policy, run in runs.items()}
    return {"requests": runs["plain"].requests, **failed}
