"""After any history of faults, the balancer's core uses every healthy instance again.

It also keeps requests away from instances that fail all of them, even in the preferred zone.
"""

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
PROBATION_SECONDS = 1.25 * TIMEOUT
"""The further time that the reference states for an instance whose bodies have stalled."""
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
    "status 503": (0.0, "status 503", Failure.SERVER_ERROR),
    "breaks the body": (3.0, "reset", Failure.NO_ANSWER),
    "stalls the body": (TIMEOUT, "timeout", Failure.NO_ANSWER),
}
WITH_GOOD_HEAD = ("healthy", "breaks the body", "stalls the body")
RETRIED = ("refuses", "frozen", "status 503")
PREFERRED = {"zone": "a"}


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

    def __init__(self, weights, policy, faults, body_seconds, seed, *, nearby=0):
        """The first `nearby` instances are in the preferred zone."""
        self.random, self.faults, self.body_seconds = Random(seed), faults, body_seconds
        self.pool = Pool("web", BalancerConfig(policy=policy, prefer_meta=PREFERRED), Random(seed))
        self.pool.update(
            Endpoint(
                str(port), "10.0.0.1", port, weight=weight, meta=PREFERRED if port < nearby else {}
            )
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

    def busy_instances(self, zone):
        """Return the instances of a zone that hold more than their share of its endless streams."""
        weights = {stats.endpoint.port: stats.endpoint.weight for stats in self.pool.statistics()}
        mean = sum(self.streams[port] for port in zone) / sum(weights[port] for port in zone)
        return {port for port in zone if self.streams[port] > mean * weights[port]}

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
            if outcome in RETRIED:
                again = self.pool.retry(attempts, now=self.now)
                if not isinstance(again, str):
                    self.send([*attempts, again])

        if outcome in WITH_GOOD_HEAD:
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
    nearby=st.integers(0, 3),
    seed=st.integers(0, 1000),
)
@example(weights=[1, 1], faults=[Fault(0, "refuses", 0, 1)], nearby=0, seed=0)
@example(weights=[1, 1], faults=[Fault(0, "stalls the body", 0, 60)], nearby=1, seed=0)
@example(
    weights=[1, 1],
    faults=[Fault(1, "status 404", 0, 5), Fault(0, "refuses", 5, 120)],
    nearby=0,
    seed=0,
)
@example(
    weights=[1, 1], faults=[Fault(0, "abandoned", 0, 1), Fault(1, "slow", 0, inf)], nearby=0, seed=0
)
@example(
    weights=[2, 1, 2],
    faults=[Fault(1, "status 404", 0, 68), Fault(2, "status 404", 3, inf)],
    nearby=0,
    seed=651,
)
def test_every_healthy_instance_gets_half_of_its_share(
    policy, traffic, *, weights, faults, nearby, seed
):
    """The count begins `RECOVERY_SECONDS` after its last fault; other instances may stay faulty.

    An instance that holds more than its share of endless streams rightly gets fewer new ones. If
    there is a preferred zone, only its instances have a share, and get all requests if they can.
    """
    consumer = Consumer(weights, policy, faults, BODY_SECONDS[traffic], seed, nearby=nearby)
    ends = [fault.begins + fault.lasts for fault in faults if fault.lasts < inf]
    has_stalled = traffic != "short" and any(f.outcome == "stalls the body" for f in faults)
    consumer.run(max(ends, default=0) + RECOVERY_SECONDS + has_stalled * PROBATION_SECONDS)
    zone = set(range(len(weights))[: nearby or None])
    busy = consumer.busy_instances(zone)

    requests = consumer.run(MEASURED_SECONDS)

    excused = busy | consumer.busy_instances(zone) if traffic == "endless streams" else set()
    healthy = zone - {fault.instance for fault in faults if fault.lasts == inf}
    for instance in healthy:
        share = weights[instance] / sum(weights[port] for port in zone)
        assert instance in excused or requests[instance] >= share * requests.total() / 2
    if healthy == zone:
        assert zone >= set(requests)


def test_old_errors_do_not_give_a_busy_instances_turns_to_one_that_still_fails():
    """No stream ends, so no result shows that the first instance has recovered."""
    faults = [Fault(0, "status 404", 10, 10), Fault(1, "status 404", 0, inf)]
    consumer = Consumer([1, 1], "least_loaded", faults, BODY_SECONDS["endless streams"], seed=0)
    consumer.run(RECOVERY_SECONDS)

    requests = consumer.run(MEASURED_SECONDS)

    assert requests[0] >= 0.49 * requests.total()


@pytest.mark.parametrize("policy", ["round_robin", "least_loaded"])
@pytest.mark.parametrize("traffic", ["short", "streams", "mixed"])
@settings(max_examples=10, deadline=None)
@given(
    outcomes=st.lists(
        st.sampled_from([*RETRIED, "status 500", "breaks the body", "stalls the body"]),
        min_size=1,
        max_size=4,
    ),
    others=st.integers(1, 3),
    is_zone=st.booleans(),
    seed=st.integers(0, 1000),
)
@example(outcomes=["stalls the body"], others=2, is_zone=False, seed=0)
@example(outcomes=["status 500"] * 4, others=1, is_zone=True, seed=0)
def test_an_instance_that_fails_every_request_gets_only_probes(
    policy, traffic, *, outcomes, others, is_zone, seed
):
    """The faulty instances are the whole preferred zone, or else at most half of all instances.

    Errors are compared with finished requests, so this does not hold if no stream ever ends.
    """
    faults = [Fault(instance, outcome, 10, inf) for instance, outcome in enumerate(outcomes)]
    healthy = others if is_zone else max(others, len(faults))
    weights = [1] * (len(faults) + healthy)
    nearby = len(faults) if is_zone else 0
    consumer = Consumer(weights, policy, faults, BODY_SECONDS[traffic], seed, nearby=nearby)
    consumer.run(2 * RECOVERY_SECONDS)

    requests = consumer.run(MEASURED_SECONDS)

    probes_max = MEASURED_SECONDS / BalancerConfig().ejection_max + 1
    assert max(requests[fault.instance] for fault in faults) <= probes_max
