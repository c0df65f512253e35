"""The load balancer's sans-IO core.

A request goes to an instance that passes three filters:

1. The registry reports it as usable, and it has the wanted tags and metadata.
2. It is not ejected (see `outliers`), or its probe is due. If all instances are ejected, the fault
   is probably ours or the request's, so all of them are used.
3. No remaining instance is in a lower tier. Tiers are ordered by the distance of their data centre,
   and within a data centre, the instances with the preferred metadata come first.

The policy then chooses among these instances.
"""

from __future__ import annotations

import re
from bisect import bisect
from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import blake2b
from ipaddress import ip_address
from itertools import accumulate, count
from math import gcd, inf, log
from random import Random
from typing import Any, Final, Literal

from attrs import define, field, frozen
from attrs.validators import ge, gt, in_, instance_of, optional

from catalog import QuorumError
from catalog_balancer.outliers import Failure, Health, OutlierDetector, Tier
from quorumkit import format_address

LATENCY_WEIGHT: Final = 0.3
"""The least share of a new sample in an instance's average latency; after a pause it is more."""
LATENCY_SECONDS: Final = 5.0
"""The age at which a latency is forgotten, so that an instance that was slow is tried again."""
UNMEASURED_SECONDS: Final = 0.1
"""The latency that an error must exceed to count for an instance that has had no success."""
SLOW_FACTOR: Final = 3.0
"""Latencies count only if they differ by this factor, so that noise does not move requests."""
ERROR_WEIGHT: Final = 0.1
"""The share of a new result in an instance's average error rate."""
GOLDEN_RATIO: Final = 0.618
"""Steps of this part of a circle spread most evenly over it."""
REASONS_MAX: Final = 10
"""The instances that an error describes."""
LOGGED_EJECTIONS_MAX: Final = 10
LOG_SECONDS: Final = 60.0
"""At most `LOGGED_EJECTIONS_MAX` ejections of one service are logged within this time."""
HOST_NAME: Final = re.compile(r"([\w-]{1,63}\.)*(?!\d+\.?$)[\w-]{1,63}\.?")
"""A host name. The last label is not a number, or it would be an IP address."""


class NoInstance(QuorumError):
    """No instance of a service can be used, so the request was not sent."""


def _strings(value: Iterable[str]) -> tuple[str, ...]:
    return (value,) if isinstance(value, str) else tuple(value)


@frozen(kw_only=True)
class BalancerConfig:
    """The settings of a load balancer. All times are in seconds."""

    policy: Literal["least_loaded", "round_robin"] = field(
        default="least_loaded", validator=in_(("least_loaded", "round_robin"))
    )
    """How to choose an instance. Both policies start from weighted round robin. With `least_loaded`
    a request goes to a second, random instance if that instance has fewer requests in flight for
    its weight, or has the same weight and is much faster (Mitzenmacher, "The power of two choices
    in randomized load balancing", 2001). A request with a key uses consistent hashing instead."""
    key_header: str = ""
    """The HTTP header whose value is the key for consistent hashing."""
    tags: tuple[str, ...] = field(default=(), converter=_strings)
    """Only instances with all of these tags are used; as in DNS, their case is ignored."""
    meta: Mapping[str, str] = field(factory=dict, hash=False)
    """Only instances with all of these items in their metadata are used."""
    prefer_meta: Mapping[str, str] = field(factory=dict, hash=False)
    """Instances with all of these items in their metadata are preferred, as in `{"zone": "a"}`. The
    other instances of the data centre get requests only if the preferred ones fail or are gone."""
    other_datacenters: bool = True
    """Fail over to the nearest other data centre when no local instance is left."""
    wait: float | None = field(default=None, validator=optional(ge(0)))
    """How long a request waits for an instance to become available. By default it is 5 s, or the
    request's timeout if the last instance has just left, as it does during a reload."""
    ejection: float = field(default=1.0, validator=gt(0))
    """How long a failed instance is ejected before its first probe."""
    ejection_max: float = field(default=30.0, validator=gt(0))
    """The maximum time between probes of an ejected instance."""
    attempts_max: int = field(default=3, validator=ge(1))
    """The maximum number of instances that one request may try."""
    retry_ratio: float = field(default=0.2, validator=ge(0))
    """The number of retries added to the retry budget per request."""
    retry_rate: float = field(default=10.0, validator=ge(0))
    """The number of retries added to the retry budget per second."""
    retry_burst: float = field(default=200.0, validator=ge(0))
    """The size of the retry budget. It should exceed the requests in flight to one instance."""


@frozen
class Endpoint:
    """An instance as the balancer sees it. `name`, `host` and `port` together identify it."""

    name: str
    host: str
    port: int
    weight: int = field(default=1, kw_only=True, validator=[instance_of(int), ge(0)])
    """The instance's relative share of requests. With 0 it receives none."""
    tags: tuple[str, ...] = field(default=(), kw_only=True, converter=_strings)
    meta: Mapping[str, str] = field(factory=dict, kw_only=True, hash=False)
    priority: int = field(default=0, kw_only=True)
    """The failover tier; 0 is the local data centre. A tier is used only if all lower tiers are
    exhausted."""
    problem: str = field(default="", kw_only=True)
    """Why the registry considers the instance unusable, or empty if it is usable."""
    row: Any = field(default=None, kw_only=True, eq=False)
    """The registry's value: an `Instance`, or the row of a custom registry."""

    @property
    def address(self) -> str:
        """The instance's `host:port`."""
        return format_address((self.host, self.port))


@frozen
class EndpointStatistics:
    """The request counts, latency and ejection state of one instance."""

    endpoint: Endpoint
    requests: int
    failures: int
    in_flight: int
    latency: float | None
    """The moving average latency in seconds, or `None` before the first response."""
    ejected: bool


@define(eq=False)
class _State:
    endpoint: Endpoint
    requests: int = 0
    failures: int = 0
    in_flight: int = 0
    latency: float = 0.0
    measured_at: float = -inf
    error_rate: float = 0.0
    """The moving average, with client errors."""
    error_rate_at: float = -inf
    health: Health = field(factory=Health)
    failure: str = ""
    """The reason of its last failure."""
    is_logged_as_ejected: bool = False
    hashed: bytes = b""
    """The name for consistent hashing; it includes the address only if the name is not unique."""


@define(eq=False)
class Attempt:
    """One request to one instance. It must be passed to `Pool.finish` once."""

    endpoint: Endpoint
    started: float
    is_probe: bool
    state: _State = field(repr=False)
    epoch: int
    """The outcome counts only while the instance's `Health.epoch` has this value."""
    has_key: bool = False
    has_good_head: bool = False
    """True once the head of a response has arrived, unless it reported a server error."""
    is_charged: bool = False
    """True once a failure of this attempt has counted against the instance."""


class _Rotation:
    """Weighted round robin in logarithmic time.

    Each instance has as many places on a circle as its weight. The turns walk around it in steps
    that visit each place once in a cycle, and that spread the turns of each instance evenly.
    """

    def __init__(self, choices: Sequence[_State]) -> None:
        self.choices = choices
        unit = gcd(*(state.endpoint.weight for state in choices))
        self._bounds = list(accumulate(state.endpoint.weight // unit for state in choices))
        self.cycle = self._bounds[-1] if choices else 1
        steps = count(round(GOLDEN_RATIO * self.cycle))
        self._step = next(step for step in steps if gcd(step, self.cycle) == 1)
        self._places = {state: place for place, state in enumerate(choices)}

    def at(self, turn: int) -> _State:
        return self.choices[bisect(self._bounds, turn * self._step % self.cycle)]

    def other_than(self, first: _State, random: Random) -> _State:
        """Draw one of the other instances, by their weights."""
        place = self._places[first]
        start = self._bounds[place - 1] if place else 0
        width = self._bounds[place] - start
        drawn = random.randrange(self.cycle - width)
        return self.choices[bisect(self._bounds, drawn if drawn < start else drawn + width)]


class Pool:
    """One service's instances, sans-IO. Methods take `now` in seconds from a monotonic clock."""

    def __init__(self, service: str, config: BalancerConfig, random: Random) -> None:
        self.service = service
        self.config = config
        self._random = random
        self._states: dict[tuple[str, str, int], _State] = {}
        self._usable: list[_State] = []
        """The instances that pass filter 1."""
        self._rotation = _Rotation(())
        """The instances that pass all filters, until the time `_rotation_until`."""
        self._round_robin = random.getrandbits(32)
        """A random start, so that consumers that start together choose different instances."""
        self._shift = random.getrandbits(32)
        self._outliers = OutlierDetector(config.ejection, config.ejection_max)
        self._rotation_until = -inf
        self._rotation_epoch = self._logged_epoch = self._outliers.epoch
        self._logged_at = deque([-inf] * LOGGED_EJECTIONS_MAX, LOGGED_EJECTIONS_MAX)
        """When the latest ejections were logged."""
        self._budget = config.retry_burst
        self._budget_at: float | None = None

    def update(self, endpoints: Iterable[Endpoint]) -> None:
        """Replace the instances, keeping the statistics of any that remain."""
        known, self._states = self._states, {}
        for endpoint in endpoints:
            key = (endpoint.name, endpoint.host, endpoint.port)
            state = self._states[key] = known.get(key) or _State(endpoint)
            if state.endpoint.problem and not endpoint.problem:
                self._outliers.restore(state.health)  # the registry has seen it recover
            state.endpoint = endpoint
            is_preferred = self.config.prefer_meta.items() <= endpoint.meta.items()
            state.health.tier = Tier(endpoint.priority, lacks_preferred_meta=not is_preferred)
        names = Counter(name for name, _, _ in self._states)
        for (name, _, _), other in self._states.items():
            other.hashed = f"{name}\0{other.endpoint.address if names[name] > 1 else ''}".encode()
        self._usable = [
            other for other in self._states.values() if not self._why_unusable(other.endpoint)
        ]
        self._outliers.update([other.health for other in self._usable])
        self._rotation_until = -inf

    def start(self, *, now: float, key: str | bytes | None = None) -> Attempt | None:
        """Choose the instance for a new request; return `None` if there is none.

        Requests with equal keys go to the same instance. If it leaves, only its keys move.
        """
        if now >= self._rotation_until or self._rotation_epoch != self._outliers.epoch:
            self._rebuild_rotation(now)
        if not self._rotation.choices:
            return None
        self._refill_retry_budget(now, self.config.retry_ratio)
        self._round_robin += 1
        if self.config.policy == "least_loaded" and not self._round_robin % self._rotation.cycle:
            # A fixed order would send each n-th request of a loop to the same instance.
            self._shift = self._random.randrange(self._rotation.cycle)
        return self._begin_attempt(self._rotation, self._round_robin + self._shift, key, now)

    def retry(
        self, earlier: Collection[Attempt], *, now: float, key: str | bytes | None = None
    ) -> Attempt | str:
        """Choose another instance for a request that has failed, or return why there is none."""
        tried = {attempt.state for attempt in earlier}
        left = [state for state in self._usable if state not in tried]
        failed = {
            attempt.endpoint.address for attempt in earlier
        }  # several IDs may have one address
        left = [state for state in left if state.endpoint.address not in failed] or left
        choices = self._filter(left, now)
        if len(earlier) + 1 == self.config.attempts_max:
            choices = _fallbacks(left, tried, now) or choices
        self._refill_retry_budget(now, 0.0)
        if not choices or len(earlier) >= self.config.attempts_max:
            if all(attempt.is_charged for attempt in earlier):
                self._outliers.excuse([state.health for state in tried])
            if choices:
                return f"it has had its {self.config.attempts_max} attempts"
            return "no other instance is left"
        if self._budget < 1:
            return "the retry budget is used up"
        self._budget -= 1
        return self._begin_attempt(_Rotation(choices), self._random.getrandbits(32), key, now)

    def answered(self, attempt: Attempt, *, now: float, failure: str = "") -> None:
        """Record the head of a response, which may decide a probe: its body can stream for hours.

        `failure` describes a server error. The attempt must still be passed to `finish`.
        """
        health = attempt.state.health
        attempt.has_good_head = not failure
        if attempt.epoch != health.epoch:
            return
        if not health.ejected:
            if not failure:
                self._outliers.end_streak(health.tier)
            return
        self._rotation_until = -inf
        if failure:
            self._judge(attempt, failure, Failure.SERVER_ERROR, now)
        elif self._outliers.head_ends_ejection(health, now=now):
            self._outliers.succeeded(health, now=now)
            attempt.epoch = health.epoch  # a body that breaks ejects the instance again

    def finish(
        self,
        attempt: Attempt,
        *,
        now: float,
        failure: str | None = "",
        kind: Failure = Failure.NO_ANSWER,
    ) -> None:
        """Record that an attempt has finished, including reading the response body.

        Args:
            attempt: from `start` or `retry`.
            now: the time.
            failure: why the attempt failed; empty for a success; `None` if the caller gave up.
            kind: the way in which it failed.

        """
        state = attempt.state
        health = attempt.state.health
        state.in_flight -= 1
        state.failures += bool(failure) and kind is not Failure.CLIENT_ERROR
        if attempt.epoch != health.epoch:
            return
        took = now - attempt.started
        is_first = state.measured_at == -inf  # a quick error must not set the first latency either
        if failure == "" or took > (UNMEASURED_SECONDS if is_first else state.latency):
            self._record_latency(state, took, now)
        if failure is None:
            self._outliers.abandoned(health, is_probe=attempt.is_probe, now=now)
            if attempt.is_probe:
                self._rotation_until = -inf
            return
        state.error_rate += ERROR_WEIGHT * (bool(failure) - state.error_rate)
        state.error_rate_at = now
        self._judge(attempt, failure, kind, now)

    def changes_to_log(self, *, now: float) -> list[tuple[Endpoint, str]]:
        """Return the new ejections with their reasons, and the returns with an empty string.

        An ejection beyond the rate limit is held back until a later change, such as a failed
        probe. If it has ended by then, neither it nor the return is reported.
        """
        if self._logged_epoch == self._outliers.epoch:
            return []
        self._logged_epoch = self._outliers.epoch
        changes = []
        for state in self._states.values():
            is_ejected = state.health.ejected is not None
            if is_ejected == state.is_logged_as_ejected:
                continue
            if is_ejected:
                if now < self._logged_at[0] + LOG_SECONDS:
                    continue
                self._logged_at.append(now)
            state.is_logged_as_ejected = is_ejected
            changes.append((state.endpoint, state.failure if is_ejected else ""))
        return changes

    def addresses(self) -> set[str]:
        """Return the addresses of usable instances with the required tags and metadata."""
        return {state.endpoint.address for state in self._usable}

    def explain(self) -> str:
        """Return, for each instance, why it was not used or how it failed."""
        reasons = [
            f"{state.endpoint.name} at {state.endpoint.address}: {why}"
            for state in self._states.values()
            if (
                why := self._why_unusable(state.endpoint)
                or (state.failure if state.health.consecutive else "")
            )
        ]
        if len(reasons) > REASONS_MAX:
            reasons[REASONS_MAX:] = [f"and {len(reasons) - REASONS_MAX} more"]
        return "; ".join(reasons) if self._states else "it has no instance"

    def statistics(self) -> tuple[EndpointStatistics, ...]:
        """Return the statistics of every instance."""
        return tuple(
            EndpointStatistics(
                state.endpoint,
                state.requests,
                state.failures,
                state.in_flight,
                None if state.measured_at == -inf else state.latency,
                ejected=state.health.ejected is not None,
            )
            for state in self._states.values()
        )

    def _why_unusable(self, endpoint: Endpoint) -> str:
        for tag in self.config.tags:
            if tag.lower() not in map(str.lower, endpoint.tags):
                return f"it lacks the tag {tag!r}"
        for name, value in self.config.meta.items():
            if endpoint.meta.get(name) != value:
                return f"its metadata lacks {name}={value}"
        if not _is_host(endpoint.host):
            return f"{endpoint.host!r} is neither a host name nor an IP address"
        return endpoint.problem or ("" if endpoint.weight else "its weight is 0")

    def _judge(self, attempt: Attempt, failure: str, kind: Failure, now: float) -> None:
        """Pass an outcome to the outlier detection."""
        health = attempt.state.health
        if not failure or kind is Failure.CLIENT_ERROR:
            self._outliers.succeeded(health, now=now)
            return
        attempt.state.failure = failure
        attempt.is_charged = True
        self._outliers.failed(
            health,
            kind,
            is_probe=attempt.is_probe,
            has_key=attempt.has_key,
            body_seconds=now - attempt.started if attempt.has_good_head else 0.0,
            now=now,
        )

    def _record_latency(self, state: _State, took: float, now: float) -> None:
        share = max(LATENCY_WEIGHT, min(1.0, (now - state.measured_at) / LATENCY_SECONDS))
        state.latency += share * (took - state.latency)
        state.measured_at = now

    def _rebuild_rotation(self, now: float) -> None:
        choices = self._filter(self._usable, now)
        waiting = [
            state.health.probe_at for state in self._usable if not _is_selectable(state.health, now)
        ]
        self._rotation = _Rotation(choices)
        self._rotation_until = min(waiting, default=inf)
        self._rotation_epoch = self._outliers.epoch

    def _filter(self, usable: Sequence[_State], now: float) -> list[_State]:
        """Apply the filters 2 and 3."""
        left = [state for state in usable if _is_selectable(state.health, now)] or usable
        tier = min((state.health.tier for state in left), default=Tier())
        return [state for state in left if state.health.tier == tier]

    def _begin_attempt(
        self, rotation: _Rotation, turn: int, key: str | bytes | None, now: float
    ) -> Attempt:
        if key is not None:
            state = _pick_by_hash(rotation.choices, key.encode() if isinstance(key, str) else key)
        else:
            state = rotation.at(turn)
            if self.config.policy == "least_loaded":
                state = self._better_of_two(state, rotation, now)
        state.requests += 1
        state.in_flight += 1
        self._outliers.count_attempt(state.health.tier)
        is_probe = state.health.ejected is not None and state.health.probe_at <= now
        if is_probe:  # the next one is due only if this one takes very long
            state.health.probe_at = now + self.config.ejection_max
            self._rotation_until = -inf
        return Attempt(state.endpoint, now, is_probe, state, state.health.epoch, key is not None)

    def _better_of_two(self, first: _State, rotation: _Rotation, now: float) -> _State:
        """Return the instance whose turn it is, or another one that is less loaded for its weight.

        Envoy divides each weight by the requests in flight. That gives an idle canary many times
        its share of a busy service. So here a request moves only if the second instance, with this
        request, has no more load for its weight than the first one has without it.
        """
        if len(rotation.choices) == 1 or first.health.ejected:  # nothing must prevent a probe
            return first
        second = rotation.other_than(first, self._random)
        # An instance whose streams do not end has no results that would replace its old errors.
        is_rate_current = now - first.error_rate_at < LATENCY_SECONDS
        if second.error_rate > (first.error_rate if is_rate_current else 0.0) + ERROR_WEIGHT / 2:
            return first  # an instance that fails at once has few requests in flight
        ratio = second.endpoint.weight / first.endpoint.weight
        fast, slow = sorted((first.latency, second.latency))
        comparable = now - min(first.measured_at, second.measured_at) < LATENCY_SECONDS
        # Latencies count only between equal weights, so a canary gets its share while it keeps up.
        if ratio == 1 and comparable and slow > SLOW_FACTOR * fast:
            cost = (1 + second.in_flight) * second.latency
            return second if cost < (1 + first.in_flight) * first.latency else first
        return second if second.in_flight + 1 <= first.in_flight * ratio else first

    def _refill_retry_budget(self, now: float, deposit: float) -> None:
        """Update the retry budget, which is a token bucket."""
        elapsed = 0.0 if self._budget_at is None else now - self._budget_at
        earned = deposit + elapsed * self.config.retry_rate
        self._budget = min(self._budget + earned, self.config.retry_burst)
        self._budget_at = now


def _is_host(text: str) -> bool:
    """Return whether a URL can have this host. A registry also accepts other texts."""
    try:
        ip_address(text)
    except ValueError:
        return HOST_NAME.fullmatch(text) is not None
    return True


def _is_selectable(health: Health, now: float) -> bool:
    """Return whether an instance is not ejected, or may get its probe."""
    return not health.ejected or health.probe_at <= now


def _fallbacks(left: Iterable[_State], tried: Collection[_State], now: float) -> list[_State]:
    """Return the other instances of the data centre, if a request has tried only preferred ones.

    They get its last attempt, because the preferred instances may share the cause of the failure.
    """
    last_tier = max(state.health.tier for state in tried)
    if last_tier.lacks_preferred_meta:
        return []
    tier = Tier(last_tier.priority, lacks_preferred_meta=True)
    return [
        state for state in left if state.health.tier == tier and _is_selectable(state.health, now)
    ]


def _pick_by_hash(choices: Sequence[_State], key: bytes) -> _State:
    """Choose by weighted rendezvous hashing (Schindelhauer and Schomaker, 2005)."""

    def score(state: _State) -> float:
        digest = blake2b(state.hashed + key, digest_size=6).digest()
        return -state.endpoint.weight / log((int.from_bytes(digest) + 0.5) / 2**48)

    return max(choices, key=score)
