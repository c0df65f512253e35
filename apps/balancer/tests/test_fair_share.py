"""After any history of faults, the balancer's core uses every healthy instance again."""

from collections import Counter
from heapq import heappop, heappush
from itertools import count
from math import inf
from random import Random

import pytest
from attrs import frozen
from hypothesis import example, given, settings
from hypothesis import strategies as st

from catalog_balancer import BalancerConfig, Endpoint, Failure, Pool

TIMEOUT = 20.0
RECOVERY_SECONDS = TIMEOUT + BalancerConfig().ejection_max
"""The time that the reference states: the last timeout may begin the longest ejection."""
MEASURED_SECONDS = 120.0
RATE = 10
"""Requests per second."""
HEAD_SECONDS = 0.02
BODY_SECONDS = {"short": [0], "streams": [10], "mixed": [0, 0, 2, 30], "endless streams": [inf]}
OUTCOMES = {
    # The seconds until the attempt ends, its failure, and the kind of that failure.
    "refuses": (0.0, "refused", Failure.NO_ANSWER),
    "frozen": (TIMEOUT, "timeout", Failure.NO_ANSWER),
    "abandoned": (TIMEOUT, None, Failure.NO_ANSWER),
    "slow": (5.0, "", Failure.NO_ANSWER),
    "status 404": (0.0, "status 404", Failure.CLIENT_ERROR),
    "status 500": (0.0, "status 500", Failure.SERVER_ERROR),
    "breaks the body": (3.0, "reset", Failure.NO_ANSWER),
}


@frozen
class Fault:
    """A period in which a share of an instance's requests has one of the `OUTCOMES`."""

    instance: int
    outcome: str
    begins: float
    lasts: float
    share: float = 1.0


class Consumer:
    """Sends requests at a steady rate, and retries them as the adapters do."""

    def __init__(self, weights, policy, faults, body_seconds, seed):
        self.random, self.faults, self.body_seconds = Random(seed), faults, body_seconds
        self.pool = Pool("web", BalancerConfig(policy=policy), Random(seed))
        self.pool.update(
            Endpoint(str(port), "10.0.0.1", port, weight=weight)
            for port, weight in enumerate(weights)
        )
        self.now, self.events, self.order = 0.0, [], count()
        self.streams = Counter()

    def run(self, seconds):
        """Return the number of new requests for each instance."""
        requests = Counter()
        for _ in range(round(seconds * RATE)):
            next_request_at = self.now + 1 / RATE
            while self.events and self.events[0][0] <= next_request_at:
                self.now, _, handle = heappop(self.events)
                handle()
            self.now = next_request_at
            attempt = self.pool.start(now=self.now)
            requests[attempt.endpoint.port] += 1
            self.send([attempt])
        return requests

    def busy_instances(self):
        """Return the instances that hold more than their share of the endless streams."""
        weights = {stats.endpoint.port: stats.endpoint.weight for stats in self.pool.statistics()}
        mean = self.streams.total() / sum(weights.values())
        return {port for port, weight in weights.items() if self.streams[port] > mean * weight}

    def after(self, seconds, handle):
        heappush(self.events, (self.now + seconds, next(self.order), handle))

    def outcome_at(self, instance):
        for fault in self.faults:
            is_active = fault.instance == instance and 0 <= self.now - fault.begins < fault.lasts
            if is_active and self.random.random() < fault.share:
                return fault.outcome
        return "healthy"

    def send(self, attempts):
        attempt = attempts[-1]
        outcome = self.outcome_at(attempt.endpoint.port)
        healthy = (HEAD_SECONDS + self.random.choice(self.body_seconds), "", Failure.NO_ANSWER)
        seconds, failure, kind = OUTCOMES.get(outcome, healthy)
        self.streams[attempt.endpoint.port] += seconds == inf

        def finish():
            self.pool.finish(attempt, now=self.now, failure=failure, kind=kind)
            if outcome in ("refuses", "frozen"):
                again = self.pool.retry(attempts, now=self.now)
                if not isinstance(again, str):
                    self.send([*attempts, again])

        if outcome in ("healthy", "breaks the body"):
            self.after(HEAD_SECONDS, lambda: self.pool.answered(attempt, now=self.now))
        self.after(seconds, finish)


FAULTS = st.builds(
    Fault,
    instance=st.integers(0, 3),
    outcome=st.sampled_from(sorted(OUTCOMES)),
    begins=st.integers(0, 60),
    lasts=st.integers(1, 60) | st.just(inf),
    share=st.sampled_from([1.0, 0.5, 0.1]),
)


@pytest.mark.parametrize("policy", ["round_robin", "least_loaded"])
@pytest.mark.parametrize("traffic", BODY_SECONDS)
@settings(max_examples=25, deadline=None)
@given(
    weights=st.lists(st.integers(1, 3), min_size=2, max_size=4),
    faults=st.lists(FAULTS, min_size=1, max_size=6),
    seed=st.integers(0, 1000),
)
@example(weights=[1, 1], faults=[Fault(0, "refuses", 0, 1)], seed=0)
@example(weights=[1, 1], faults=[Fault(1, "status 404", 0, 5), Fault(0, "refuses", 5, 120)], seed=0)
@example(weights=[1, 1], faults=[Fault(0, "abandoned", 0, 1), Fault(1, "slow", 0, inf)], seed=0)
def test_every_healthy_instance_gets_half_of_its_share(policy, traffic, weights, faults, seed):
    """The count begins `RECOVERY_SECONDS` after its last fault; other instances may stay faulty.

    An instance that holds more than its share of endless streams rightly gets fewer new ones.
    """
    consumer = Consumer(weights, policy, faults, BODY_SECONDS[traffic], seed)
    ends = [fault.begins + fault.lasts for fault in faults if fault.lasts < inf]
    consumer.run(max(ends, default=0) + RECOVERY_SECONDS)
    busy = consumer.busy_instances()

    requests = consumer.run(MEASURED_SECONDS)

    excused = busy | consumer.busy_instances() if traffic == "endless streams" else set()
    for instance in set(range(len(weights))) - {f.instance for f in faults if f.lasts == inf}:
        share = weights[instance] / sum(weights)
        assert instance in excused or requests[instance] >= share * requests.total() / 2
