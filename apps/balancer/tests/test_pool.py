"""The rules of the load balancer, on a simulated clock."""

from collections import Counter
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from benchmarks.registry.balancer_simulation import SCENARIOS, simulate
from catalog_balancer import BalancerConfig, Endpoint, Failure, Pool

WEIGHTS = st.lists(st.integers(1, 5), min_size=1, max_size=6)
POLICIES = ["round_robin", "least_loaded"]


def endpoint(name, **fields):
    return Endpoint(name, "10.0.0.1", 80, **fields)


def pool_of(*endpoints, **settings):
    pool = Pool("web", BalancerConfig(**settings), Random(1))
    pool.update(endpoint(given) if isinstance(given, str) else given for given in endpoints)
    return pool


def weighted(weights, **settings):
    return pool_of(
        *(endpoint(str(n), weight=weight) for n, weight in enumerate(weights)), **settings
    )


def send(pool, count, *, now=0.0, failing=(), key=None):
    """Send requests one after the other, and count them by instance."""
    names = Counter()
    for _ in range(count):
        attempt = pool.start(now=now, key=key)
        name = attempt.endpoint.name
        pool.finish(attempt, now=now, failure="refused" if name in failing else "")
        names[name] += 1
    return names


def answer(pool, count, errors, *, kind=Failure.SERVER_ERROR, latency=lambda _: 0.05, key=None):
    """Send a request each 10 ms. Errors come at once, at these rates by instance; count by it."""
    names, running, random = Counter(), [], Random(2)
    for number in range(count):
        now = number / 100
        for ends, attempt in [request for request in running if request[0] <= now]:
            running.remove((ends, attempt))
            pool.finish(attempt, now=ends)
        attempt = pool.start(now=now, key=key)
        name = attempt.endpoint.name
        names[name] += 1
        if random.random() < errors.get(name, 0):
            pool.finish(attempt, now=now, failure="an error", kind=kind)
        else:
            running.append((now + latency(name), attempt))
    return names


def ejected(pool):
    return "".join(stats.endpoint.name for stats in pool.statistics() if stats.ejected)


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("rate", [1, 0.3])
def test_an_instance_with_more_errors_than_the_others_gets_few_requests(policy, rate):
    """Its errors are quick, and with a rate of 30 % it passes most probes."""
    assert answer(pool_of(*"abc", policy=policy), 6000, {"a": rate})["a"] < 400


def test_quick_refusals_attract_no_requests():
    """Status 404 or 429 ejects no instance, and does not make it look fast or idle either."""
    pool = pool_of(*"abc")

    assert 900 < answer(pool, 3000, {"a": 1}, kind=Failure.CLIENT_ERROR)["a"] <= 1005
    assert (None, False) == (pool.statistics()[0].latency, pool.statistics()[0].ejected)


def test_error_responses_eject_at_most_half_of_the_instances():
    """The limit holds when instances leave. The remaining ones get no more than their share."""
    pool = pool_of(*"abcdef", ejection=600, ejection_max=600)

    assert answer(pool, 3000, dict.fromkeys("abcd", 1))["e"] > 900
    assert 3 == len(ejected(pool))
    pool.update(map(endpoint, "abcd"))
    assert 2 == len(ejected(pool))


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("rate", [1, 0.5, 0.05])
def test_an_error_that_all_instances_give_ejects_none(policy, rate):
    """It begins after a time without errors."""
    pool = pool_of(*"abc", policy=policy, ejection=600, ejection_max=600)
    send(pool, 500)
    answer(pool, 3000, dict.fromkeys("abc", rate))

    assert "" == ejected(pool)


def test_an_ejection_ends_when_the_others_give_the_same_error():
    """The first instance has only met the cause earlier."""
    pool = pool_of(*"abc", ejection=600, ejection_max=600)
    answer(pool, 100, {"a": 1})
    assert "a" == ejected(pool)

    answer(pool, 14, dict.fromkeys("abc", 1))
    assert "" == ejected(pool)


def test_errors_of_the_only_near_instance_activate_the_fallback_instances():
    """The fallback instances have no results to compare the errors with."""
    pool = pool_of("near", endpoint("far", priority=1))

    assert {"near": 5, "far": 45} == answer(pool, 50, {"near": 1})


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("latency", [0.005, 0.025, 0.5])
def test_a_canary_gets_its_share_unless_requests_pile_up_there(policy, latency):
    """It has a tenth of the weight."""
    pool = weighted([3, 3, 3, 1], policy=policy)
    names = answer(pool, 2000, {}, latency=lambda name: latency if name == "3" else 0.05)

    if policy == "round_robin" or latency < 0.01:
        assert 200 == pytest.approx(names["3"], abs=2)
    elif latency < 0.05:
        assert 180 <= names["3"] <= 200
    else:
        assert 20 <= names["3"] <= 100


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("weights", [[1, 1, 1, 1], [1, 3]])
def test_consumers_that_start_together_spread_their_first_requests(policy, weights):
    """They follow the weights."""
    first = Counter()
    for seed in range(400):
        pool = Pool("web", BalancerConfig(policy=policy), Random(seed))
        pool.update(endpoint(str(n), weight=weight) for n, weight in enumerate(weights))
        first += send(pool, 1)

    assert 100 == pytest.approx(first["0"], abs=30)


@pytest.mark.long
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_no_more_requests_fail_than_with_plain_round_robin(scenario):
    """Under overload the policy `round_robin` is the same but for chance."""
    failed = simulate(scenario)

    assert failed["least_loaded"] <= failed["plain"]
    assert failed["round_robin"] <= 1.02 * failed["plain"]


@given(WEIGHTS)
def test_round_robin_follows_the_weights_exactly(weights):
    """Each cycle gives each instance as many requests as its weight."""
    pool = weighted(weights, policy="round_robin")

    assert {str(n): weight for n, weight in enumerate(weights)} == send(pool, sum(weights))


@pytest.mark.long
@settings(max_examples=15)
@given(WEIGHTS)
def test_equally_fast_instances_share_load_by_weight(weights):
    """Power-of-two-choices keeps the weights while neither is better."""
    counts = send(weighted(weights), 1500)

    for n, weight in enumerate(weights):
        assert weight / sum(weights) == pytest.approx(counts[str(n)] / 1500, abs=0.06)


def test_hash_keys_are_spread_by_weight_and_only_those_of_a_lost_instance_move():
    pool = weighted([1, 1, 2])
    before = {key: next(iter(send(pool, 1, key=str(key)))) for key in range(2000)}
    pool.update([endpoint("0"), endpoint("2", weight=2)])
    after = {key: next(iter(send(pool, 1, key=str(key)))) for key in range(2000)}

    assert 1000 == pytest.approx(Counter(before.values())["2"], abs=80)
    assert {"1"} == {before[key] for key in before if before[key] != after[key]}


def test_a_single_hash_key_moves_off_an_instance_that_returns_errors():
    """The others have no results with which its errors could be compared."""
    pool = pool_of(*"abc")
    (chosen,) = send(pool, 1, key="tenant")

    assert answer(pool, 1000, {chosen: 1}, key="tenant")[chosen] < 20


def test_a_single_hash_key_moves_off_a_failing_instance_after_a_shared_error_ends():
    """The instance that was tried then has had no request since, and so no success."""
    pool = pool_of(*"abc")
    (chosen,) = send(pool, 1, key="tenant")
    answer(pool, 100, dict.fromkeys("abc", 1), key="tenant")
    answer(pool, 200, {}, key="tenant")

    assert answer(pool, 1000, {chosen: 1}, key="tenant")[chosen] < 20


def test_a_single_hash_key_moves_off_the_only_instance_that_does_not_recover():
    """No request has succeeded in between, so only another trial can show it."""
    pool = pool_of(*"abc", ejection_max=2)
    (chosen,) = send(pool, 1, key="tenant")
    answer(pool, 100, dict.fromkeys("abc", 1), key="tenant")

    assert answer(pool, 1000, {chosen: 1}, key="tenant")[chosen] < 350


def test_a_single_hash_key_moves_off_a_failing_instance_while_another_is_dead():
    """The dead one does not show that the error is common."""
    pool = pool_of(*"abc")
    (dead,) = send(pool, 1, key="tenant")
    send(pool, 1, failing=[dead], key="tenant")
    (chosen,) = send(pool, 1, key="tenant")

    assert answer(pool, 90, {chosen: 1}, key="tenant")[chosen] < 20


@pytest.mark.parametrize("names", ["a", "ab", "abc", "abcdef"])
def test_a_hash_key_that_fails_everywhere_stays_with_its_instance(names):
    """One other instance is tried, which shows that the error is common."""
    pool = pool_of(*names)
    (chosen,) = send(pool, 1, key="tenant")

    assert answer(pool, 1000, dict.fromkeys(names, 1), key="tenant")[chosen] >= 995
    assert "" == ejected(pool)


def test_a_weight_must_be_an_integer():
    """Other registries have fractions, with which each request would fail."""
    with pytest.raises(TypeError, match="weight"):
        endpoint("a", weight=0.5)


def test_keys_are_spread_over_instances_with_the_same_name():
    """A custom registry may give each row the name of its service."""
    pool = pool_of(*(Endpoint("web", "10.0.0.1", port) for port in (80, 81)))
    for key in range(50):
        send(pool, 1, key=str(key))

    assert all(stats.requests > 10 for stats in pool.statistics())


@pytest.mark.parametrize("host", ["http://db", "10.0.0.2:80", "a b", "a..b", "999.0.0.1", "[::1]"])
def test_an_instance_with_an_invalid_host_gets_no_request(host):
    """The HTTP libraries would refuse its URL, so its share of the requests would always fail."""
    valid = ["10.0.0.1", "::1", "fe80::1%eth0", "web_1", "1.example.org.", "3f2a"]
    pool = pool_of(*(Endpoint(name, name, 80) for name in [host, *valid]))

    assert set(valid) == set(send(pool, 60))
    assert pool.explain().endswith(f"{host!r} is neither a host name nor an IP address")


def test_a_slow_instance_gets_few_requests_until_it_is_fast_again():
    """Its latency is forgotten after a while, so it is measured again."""
    pool, now = pool_of(*"abcde"), 0.0

    def share_of_a(latency):
        nonlocal now
        count = 0
        for _ in range(3000):
            attempt = pool.start(now=now)
            count += attempt.endpoint.name == "a"
            now += latency if attempt.endpoint.name == "a" else 0.01
            pool.finish(attempt, now=now)
        return count / 3000

    assert share_of_a(0.1) < 0.02
    assert share_of_a(0.01) > 0.1


def test_requests_avoid_an_instance_that_does_not_answer():
    """The requests in flight count before any timeout."""
    pool, stuck = pool_of(*"abc"), 0
    for _ in range(300):
        attempt = pool.start(now=0.0)
        pool.finish(attempt, now=0.001) if attempt.endpoint.name != "a" else (stuck := stuck + 1)

    assert stuck < 10


@pytest.mark.parametrize("policy", POLICIES)
def test_a_failed_instance_gets_only_probes_at_growing_intervals(policy):
    """A successful probe ends the ejection."""
    pool = pool_of(*"abc", policy=policy, ejection_max=4)

    probed = [now for now in range(16) if send(pool, 60, now=now, failing="a")["a"]]

    assert [0, 1, 3, 7, 11, 15] == probed
    assert 6 == pool.statistics()[0].requests
    assert send(pool, 60, now=19)["a"] > 10


def test_requests_that_were_in_flight_do_not_change_an_ejection():
    """Neither do their failures prolong it, nor does a late answer end it."""
    pool = pool_of("a")
    first, second, third = (pool.start(now=0.0) for _ in range(3))
    pool.update([endpoint("a"), endpoint("b")])
    pool.finish(first, now=1.0, failure="reset")
    pool.finish(second, now=1.5, failure="reset")
    pool.finish(third, now=1.5)

    assert {"b"} == set(send(pool, 20, now=1.9))
    assert {"a", "b"} == set(send(pool, 20, now=2.0))


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("failure", ["timeout", "", None])
def test_a_late_outcome_does_not_affect_an_instance_that_has_returned(policy, failure):
    """It neither ejects the instance nor makes it look slow."""
    pool = pool_of("a", policy=policy)
    first, late = pool.start(now=0), pool.start(now=0)
    pool.update(map(endpoint, "ab"))
    pool.finish(first, now=0, failure="reset")
    send(pool, 10, now=30)

    pool.finish(late, now=30, failure=failure)

    assert "" == ejected(pool)
    assert 50 == pytest.approx(send(pool, 100, now=30)["a"], abs=1)


def test_a_probe_that_times_out_after_a_later_one_has_succeeded_ejects_nothing():
    pool = pool_of("a")
    send(pool, 1, failing="a")
    hanging = pool.start(now=1)
    send(pool, 1, now=40)

    pool.finish(hanging, now=61, failure="timeout")

    assert "" == ejected(pool)


def test_a_request_that_fails_everywhere_undoes_only_its_own_ejections():
    """The first request began before another one ejected `a`."""
    pool = pool_of("a")
    late = pool.start(now=0)
    send(pool, 1, failing="a")
    pool.update(map(endpoint, "ab"))
    pool.finish(late, now=0, failure="reset")
    second = pool.retry([late], now=0)
    pool.finish(second, now=0, failure="reset")

    assert "no other instance is left" == pool.retry([late, second], now=0)
    assert "ab" == ejected(pool)


def test_a_request_that_breaks_the_connection_to_every_instance_ejects_none():
    """The request is probably at fault."""
    pool = pool_of(*"ab")
    attempts = [pool.start(now=0)]
    while not isinstance(attempts[-1], str):
        pool.finish(attempts[-1], now=0, failure="reset")
        attempts.append(pool.retry(attempts, now=0))

    assert "" == ejected(pool)


@pytest.mark.parametrize(("head", "body"), [("", "reset"), ("status 500", "status 500")])
def test_a_probe_that_fails_in_its_head_or_its_body_doubles_the_ejection_once(head, body):
    """A good head ends the ejection until the body breaks."""
    pool = pool_of("a")
    send(pool, 1, failing="a")
    probe = pool.start(now=1)
    pool.update(map(endpoint, "ab"))

    pool.answered(probe, now=1, failure=head)
    assert ("a" if head else "") == ejected(pool)
    pool.finish(probe, now=1, failure=body)

    assert {"b"} == set(send(pool, 10, now=2.9))
    assert {"a", "b"} == set(send(pool, 10, now=3))


def stream(pool, *, now):
    """Begin a request to the only instance, which sends a good head at once."""
    attempt = pool.start(now=now)
    pool.answered(attempt, now=now)
    return attempt


def test_after_a_stalled_body_a_probe_counts_when_it_ends():
    """An instance whose backend hangs still sends heads."""
    pool = pool_of("a")
    pool.finish(stream(pool, now=0), now=60, failure="timeout")

    probe = stream(pool, now=61)
    assert "a" == ejected(pool)
    pool.finish(probe, now=71)
    assert "" == ejected(pool)


@pytest.mark.parametrize(
    ("lasted", "is_probe", "probation"),
    [(20, False, 25), (86400, False, 75), (400, True, 500), (86400, True, 750)],
)
def test_after_a_stalled_body_an_endless_probe_must_outlast_it(lasted, is_probe, probation):
    """An old stream that breaks does not keep its instance ejected for just as long."""
    pool = pool_of("a")
    if is_probe:
        send(pool, 1, failing="a")
    pool.finish(stream(pool, now=1), now=1 + lasted, failure="timeout")
    began = lasted + 10
    stream(pool, now=began)

    stream(pool, now=began + probation - 1)
    assert "a" == ejected(pool)
    stream(pool, now=began + probation)
    assert "" == ejected(pool)


def test_an_abandoned_probe_does_not_outlast_a_stalled_body():
    pool = pool_of("a")
    pool.finish(stream(pool, now=0), now=20, failure="timeout")
    pool.finish(stream(pool, now=21), now=22, failure=None)

    stream(pool, now=100)

    assert "a" == ejected(pool)


def test_ten_ejections_a_minute_are_logged_and_so_are_their_returns():
    """The others are logged later if they last."""
    names = "abcdefghijkl"
    pool = pool_of(*names, "z", policy="round_robin")

    def logged(now, failing):
        send(pool, 200, now=now, failing=failing)
        return Counter(reason for _, reason in pool.changes_to_log(now=now))

    assert {"refused": 10} == logged(0, names)
    assert {} == logged(30, names)
    assert {"refused": 2} == logged(60, names)
    assert {"": 12} == logged(90, "")


def test_a_retry_goes_to_another_address():
    """The workers of one server may each have registered an ID of their own."""
    pool = pool_of(*"abcdefgh", Endpoint("other", "10.0.0.2", 80))
    attempts = [pool.start(now=0) for _ in range(20)]

    retries = [
        pool.retry([attempt], now=0) for attempt in attempts if attempt.endpoint.name != "other"
    ]

    assert {"other"} == {attempt.endpoint.name for attempt in retries}


def test_nearer_data_centres_come_first():
    """Each is used only when the instances of all nearer ones are ejected."""
    order = [endpoint("here"), endpoint("dc2", priority=1), endpoint("dc3", priority=2)]
    pool = pool_of(*order)
    for preferred in order[:-1]:
        assert {preferred.name} == set(send(pool, 5))
        send(pool, 1, failing=[preferred.name])

    assert {"dc3"} == set(send(pool, 5))


def zoned(nearby, *others, **settings):
    """Return a pool that prefers the instances in `nearby`."""
    zone = {"zone": "a", "region": "north"}
    preferred = (endpoint(name, meta={**zone, "rack": name}) for name in nearby)
    return pool_of(*preferred, *others, prefer_meta=zone, **settings)


def test_preferred_instances_come_first_within_each_data_centre():
    """An instance needs all of the preferred items."""
    pool = zoned(
        "a",
        endpoint("b", meta={"region": "north"}),
        endpoint("c", meta={"zone": "a", "region": "north"}, priority=1),
        endpoint("d", priority=1),
    )
    for name in "abcd":
        assert {name} == set(send(pool, 5))
        send(pool, 1, failing=name)


@pytest.mark.parametrize("key", [None, "tenant"])
@pytest.mark.parametrize("nearby", ["a", "ab", "abcde"])
def test_requests_leave_a_zone_in_which_all_of_them_fail(nearby, key):
    """The zone may have most instances, and they all give the same error."""
    pool = zoned(nearby, "z", ejection=600, ejection_max=600)

    names = answer(pool, 200, dict.fromkeys(nearby, 1), key=key)

    assert 200 - names["z"] <= 6 * len(nearby)
    assert nearby == ejected(pool)


def test_requests_leave_a_data_centre_in_which_all_of_them_fail():
    pool = pool_of(*"abc", endpoint("z", priority=1), ejection=600, ejection_max=600)

    assert answer(pool, 200, dict.fromkeys("abc", 1))["z"] > 180


def test_requests_stay_in_their_zone_while_one_of_its_instances_works():
    assert "z" not in answer(zoned("ab", "z"), 2000, {"a": 1})


@pytest.mark.parametrize("nearby", ["a", "abc"])
def test_requests_stay_in_a_zone_whose_few_errors_arrive_before_its_slow_successes(nearby):
    errors = dict.fromkeys([*nearby, "z"], 0.05)

    assert "z" not in answer(zoned(nearby, "z"), 3000, errors, latency=lambda _: 10)


def test_requests_leave_a_failing_zone_that_holds_many_streams():
    """One request has failed before those began, and none of them has ended."""
    pool = zoned("a", "z", ejection=600, ejection_max=600)
    answer(pool, 1, {"a": 1})
    for _ in range(500):
        stream(pool, now=0)

    assert 5 == answer(pool, 200, {"a": 1})["a"]


def test_an_error_of_all_zones_keeps_requests_in_theirs_until_another_recovers():
    """The other zone is tried again from time to time, because nothing else shows its recovery."""
    pool = zoned("abc", "z", ejection_max=2)
    assert answer(pool, 150, dict.fromkeys("abcz", 1))["z"] == 5
    assert "" == ejected(pool)

    assert answer(pool, 1000, dict.fromkeys("abc", 1))["z"] > 700


def test_the_last_attempt_of_a_request_leaves_the_preferred_zone():
    """It stays in its data centre."""
    for other, expected in [(endpoint("z"), "z"), (endpoint("z", priority=1), "abcd")]:
        pool = zoned("abcd", other)
        attempts = [pool.start(now=0)]
        for _ in range(2):
            assert attempts[-1].endpoint.name in "abcd"
            pool.finish(attempts[-1], now=0, failure="status 503", kind=Failure.SERVER_ERROR)
            attempts.append(pool.retry(attempts, now=0))

        assert attempts[-1].endpoint.name in expected


def test_an_error_says_why_each_instance_was_not_used():
    """The selection, the registry and the ejection each have their reason."""
    wanted = {"tags": ["v2"], "meta": {"zone": "x"}}
    pool = pool_of(
        endpoint("a"),
        endpoint("b", tags=["v2"]),
        endpoint("c", problem="it is draining", **wanted),
        endpoint("d", weight=0, **wanted),
        endpoint("e", **wanted),
        **wanted,
    )

    assert {"e": 3} == send(pool, 3, failing="e")
    assert [
        "a at 10.0.0.1:80: it lacks the tag 'v2'",
        "b at 10.0.0.1:80: its metadata lacks zone=x",
        "c at 10.0.0.1:80: it is draining",
        "d at 10.0.0.1:80: its weight is 0",
        "e at 10.0.0.1:80: refused",
    ] == pool.explain().split("; ")


class Traffic(RuleBasedStateMachine):
    """Requests, failures, retries and changes of the instances, in any order."""

    def __init__(self):
        super().__init__()
        self.pool = pool_of(*"abc", retry_burst=2, retry_rate=0.1, retry_ratio=0.2)
        self.names = set("abc")
        self.now, self.requests, self.retries = 0.0, 0, 0
        self.running = []

    @rule(seconds=st.floats(0, 3))
    def wait(self, seconds):
        self.now += seconds

    @rule(names=st.sets(st.sampled_from("abcd")))
    def update(self, names):
        self.names = names
        self.pool.update(map(endpoint, sorted(names)))

    @rule(key=st.none() | st.binary(max_size=2))
    def start(self, key):
        working = {stats.endpoint.name for stats in self.pool.statistics() if not stats.ejected}
        attempt = self.pool.start(now=self.now, key=key)
        assert (attempt is not None) == bool(self.names), "ejection removed all instances"
        if attempt is not None:
            assert attempt.endpoint.name in (working or self.names) or attempt.is_probe
            self.requests += 1
            self.running.append([attempt])

    @precondition(lambda self: self.running)
    @rule(which=st.integers(0), failure=st.sampled_from(["", "reset", "reset", "reset", None]))
    def finish(self, which, failure):
        attempts = self.running.pop(which % len(self.running))
        self.pool.finish(attempts[-1], now=self.now, failure=failure)
        if failure and not isinstance(again := self.pool.retry(attempts, now=self.now), str):
            assert again.state not in [attempt.state for attempt in attempts]
            assert len(attempts) < 3
            self.retries += 1
            self.running.append([*attempts, again])

    @invariant()
    def retries_stay_within_their_budget(self):
        assert self.retries <= 2 + 0.2 * self.requests + 0.1 * self.now + 1e-9


TestTraffic = pytest.mark.long(Traffic.TestCase)


def test_retries_in_an_outage_stay_within_the_retry_budget():
    """Without it each request would be sent three times."""
    pool, retries = pool_of(*"abc", retry_burst=10), 0
    for _ in range(1000):
        attempts = [pool.start(now=0.0)]
        while not isinstance(attempts[-1], str):
            pool.finish(attempts[-1], now=0.0, failure="status 503")
            attempts.append(pool.retry(attempts, now=0.0))
        retries += len(attempts) - 2

    assert 200 <= retries <= 210
    assert "the retry budget is used up" == attempts[-1]


@pytest.mark.parametrize("weights", [[1, 2, 4], [4, 2, 1], [99, 1]])
def test_the_queue_of_a_slow_instance_stays_short_whatever_the_weights_are(weights):
    """The first instance answers nothing, and the others answer at once."""
    pool = weighted(weights)
    for _ in range(2000):
        attempt = pool.start(now=0.0)
        if attempt.endpoint.name != "0":
            pool.finish(attempt, now=0.0)

    assert 0 < pool.statistics()[0].in_flight <= weights[0] / min(weights) + 1


def test_an_idle_canary_of_a_busy_service_gets_no_more_than_its_share():
    """An instance with a twentieth of the weight gets at most a twentieth of the requests."""
    pool = weighted([19, 1])
    under_way = []
    for _ in range(2000):
        under_way.append(pool.start(now=0.0))
        if len(under_way) > 10:
            pool.finish(under_way.pop(0), now=0.0)

    assert 50 < pool.statistics()[1].requests <= 101
