"""The rules of the load balancer, without I/O, clock or threads.

A request goes to an instance that passes four filters:

1. The registry reports it as usable, and it has the wanted tags and metadata.
2. It is not ejected. An instance is ejected at its first failure. When its time is over it gets one
   request, the probe: a success ends the ejection, and a failure doubles it. If all instances are
   ejected, the fault is probably ours or the request's, so all of them are used.
3. No remaining instance is in a nearer data centre.
4. It is about as near as the nearest remaining instance.

The policy then chooses among these instances.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import blake2b
from itertools import accumulate
from math import inf, log
from random import Random
from typing import Any, Final, Literal

from attrs import define, field, frozen
from attrs.validators import ge, gt, in_

from catalog.errors import CatalogError
from quorumkit.addresses import format_address

LATENCY_WEIGHT: Final = 0.3
"""The least share of a new sample in an instance's average latency; after a pause it is more."""
LATENCY_SECONDS: Final = 5.0
"""The age at which a latency is forgotten, so that an instance that was slow is tried again."""
COST_MARGIN: Final = 1.5
"""The factor by which the second choice must be better. Noise must not outweigh the weights."""
REASONS_MAX: Final = 10
"""The instances that an error describes."""


class NoInstance(CatalogError):
    """No instance of a service can be used, so the request was not sent."""


def _strings(value: Iterable[str]) -> tuple[str, ...]:
    return (value,) if isinstance(value, str) else tuple(value)


@frozen(kw_only=True)
class BalancerConfig:
    """The settings of a load balancer. All times are in seconds."""

    policy: Literal["least_loaded", "round_robin"] = field(
        default="least_loaded", validator=in_(("least_loaded", "round_robin"))
    )
    """`least_loaded` takes the better of two random instances, by their requests in flight and
    their latency (Mitzenmacher, "The power of two choices in randomized load balancing", 2001).
    Both policies follow the weights. A request with a key uses consistent hashing instead."""
    key_header: str = ""
    """The HTTP header whose value is the key for consistent hashing."""
    tags: tuple[str, ...] = field(default=(), converter=_strings)
    """Only instances with all of these tags are used."""
    meta: Mapping[str, str] = field(factory=dict, hash=False)
    """Only instances with all of these items in their metadata are used."""
    distance_margin: float = field(default=0.015, validator=ge(0))
    """Instances whose round trip takes this much longer than the shortest one are a reserve. `inf`
    ignores distances within a data centre."""
    other_datacenters: bool = True
    """True to use the nearest other data centre when no instance is left in this one."""
    wait: float = field(default=5.0, validator=ge(0))
    """The time for which a request waits while there is no instance."""
    ejection: float = field(default=1.0, validator=gt(0))
    """The time until the first probe of an instance that has failed."""
    ejection_max: float = field(default=30.0, validator=gt(0))
    """The longest time between two probes."""
    attempts_max: int = field(default=3, validator=ge(1))
    """The instances that one request may try."""
    retry_ratio: float = field(default=0.2, validator=ge(0))
    """The retries that each request adds to the retry budget."""
    retry_rate: float = field(default=10.0, validator=ge(0))
    """The retries that each second adds to the retry budget."""
    retry_burst: float = field(default=200.0, validator=ge(0))
    """The size of the retry budget. It should exceed the requests in flight to one instance."""


@frozen
class Endpoint:
    """An instance as the balancer sees it. `name`, `host` and `port` together identify it."""

    name: str
    host: str
    port: int
    weight: int = field(default=1, kw_only=True, validator=ge(0))
    """Its share of the requests, relative to the others; 0: none."""
    tags: tuple[str, ...] = field(default=(), kw_only=True, converter=_strings)
    meta: Mapping[str, str] = field(factory=dict, kw_only=True, hash=False)
    priority: int = field(default=0, kw_only=True)
    """It is used only if none with a lower number is left; 0 is the local data centre."""
    distance: float = field(default=0.0, kw_only=True)
    """The estimated round trip time in seconds."""
    problem: str = field(default="", kw_only=True)
    """Why the registry says that it must not be used; empty if it is usable."""
    row: Any = field(default=None, kw_only=True, eq=False)
    """The registry's value: an `Instance`, or the row of a custom registry."""

    @property
    def address(self) -> str:
        """`host:port`."""
        return format_address((self.host, self.port))


@frozen
class EndpointStatistics:
    """The request counts, latency and ejection state of one instance."""

    endpoint: Endpoint
    requests: int
    failures: int
    in_flight: int
    latency: float | None
    """The moving average in seconds; `None` before the first answer."""
    ejected: bool


@define(eq=False)
class _State:
    endpoint: Endpoint
    requests: int = 0
    failures: int = 0
    in_flight: int = 0
    latency: float = 0.0
    measured_at: float = -inf
    credit: int = 0
    """Its balance in the weighted round robin."""
    ejection: float = 0.0
    """The duration of the present ejection; 0: it is not ejected."""
    ejected_at: float = -inf
    probe_at: float = inf
    failure: str = ""
    """The reason of its last failure."""


@frozen(eq=False)
class Attempt:
    """One request to one instance. It must be passed to `Pool.finish` once."""

    endpoint: Endpoint
    started: float
    is_probe: bool
    state: _State = field(repr=False)


class Pool:
    """The instances of one service. Each method gets the time in seconds from a monotonic clock."""

    def __init__(self, service: str, config: BalancerConfig, random: Random) -> None:
        self.service = service
        self.config = config
        self._random = random
        self._states: dict[tuple[str, str, int], _State] = {}
        self._usable: list[_State] = []
        """The instances that pass filter 1."""
        self._choices: list[_State] = []
        """The instances that pass all filters, until the time `_choices_until`."""
        self._bounds: list[int] = []
        """Their cumulative weights, so that a choice takes logarithmic time."""
        self._choices_until = -inf
        self._budget = config.retry_burst
        self._budget_at: float | None = None

    def update(self, endpoints: Iterable[Endpoint]) -> None:
        """Replace the instances. The observations of those that remain are kept."""
        known, self._states = self._states, {}
        for endpoint in endpoints:
            key = (endpoint.name, endpoint.host, endpoint.port)
            state = self._states[key] = known.get(key) or _State(endpoint)
            if state.endpoint.problem and not endpoint.problem:
                state.ejection = 0.0  # the registry has seen it recover
            state.endpoint = endpoint
        self._usable = [one for one in self._states.values() if not self._problem(one.endpoint)]
        self._choices_until = -inf

    def start(self, *, now: float, key: str | bytes | None = None) -> Attempt | None:
        """Choose the instance for a new request; return `None` if there is none.

        Requests with equal keys go to the same instance. When that one leaves, only its keys move.
        """
        if now >= self._choices_until:
            self._choices = self._filter(self._usable, now)
            self._bounds = _bounds_of(self._choices)
            probes = (one.probe_at for one in self._usable if one.ejection and one.probe_at > now)
            self._choices_until = min(probes, default=inf)
        if not self._choices:
            return None
        self._refill(now, self.config.retry_ratio)
        return self._begin(self._choices, key, now)

    def retry(
        self, earlier: Collection[Attempt], *, now: float, key: str | bytes | None = None
    ) -> Attempt | str:
        """Choose another instance for a request that has failed, or return why there is none."""
        tried = {one.state for one in earlier}
        choices = self._filter([one for one in self._usable if one not in tried], now)
        self._refill(now, 0.0)
        if not choices:
            return "no other instance is left"
        if len(earlier) >= self.config.attempts_max:
            return f"it has had its {self.config.attempts_max} attempts"
        if self._budget < 1:
            return "the retry budget is used up"
        self._budget -= 1
        return self._begin(choices, key, now)

    def finish(self, attempt: Attempt, *, now: float, failure: str | None = "") -> None:
        """Record the end of an attempt.

        Args:
            attempt: from `start` or `retry`.
            now: the time.
            failure: why the instance failed; empty for a success; `None` if the caller gave up.

        """
        state, config = attempt.state, self.config
        state.in_flight -= 1
        is_news = attempt.started >= state.ejected_at  # else its ejection already covers it
        if failure:
            state.failures += 1
            state.failure = failure
            if is_news and (attempt.is_probe or not state.ejection):
                state.ejection = min(2 * state.ejection or config.ejection, config.ejection_max)
                state.ejected_at, state.probe_at = now, now + state.ejection
                self._choices_until = -inf
            return
        took = now - attempt.started
        if failure is not None or took > state.latency:
            share = max(LATENCY_WEIGHT, min(1.0, (now - state.measured_at) / LATENCY_SECONDS))
            state.latency += share * (took - state.latency)
            state.measured_at = now
        if failure is not None and is_news and state.ejection:
            state.ejection = 0.0
            self._choices_until = -inf

    def explain(self) -> str:
        """Return, for each instance, why it was not used or how it failed."""
        reasons = [
            f"{one.endpoint.name} at {one.endpoint.address}: {why}"
            for one in self._states.values()
            if (why := self._problem(one.endpoint) or (one.failure if one.ejection else ""))
        ]
        if len(reasons) > REASONS_MAX:
            reasons[REASONS_MAX:] = [f"and {len(reasons) - REASONS_MAX} more"]
        return "; ".join(reasons) if self._states else "it has no instance"

    def statistics(self) -> tuple[EndpointStatistics, ...]:
        """Return the observations of all instances."""
        return tuple(
            EndpointStatistics(
                one.endpoint,
                one.requests,
                one.failures,
                one.in_flight,
                None if one.measured_at == -inf else one.latency,
                ejected=bool(one.ejection),
            )
            for one in self._states.values()
        )

    def _problem(self, endpoint: Endpoint) -> str:
        for tag in self.config.tags:
            if tag not in endpoint.tags:
                return f"it lacks the tag {tag!r}"
        for name, value in self.config.meta.items():
            if endpoint.meta.get(name) != value:
                return f"its metadata lacks {name}={value}"
        return endpoint.problem or ("" if endpoint.weight else "its weight is 0")

    def _filter(self, usable: Sequence[_State], now: float) -> list[_State]:
        """Apply the filters 2 to 4."""
        left = [one for one in usable if not one.ejection or one.probe_at <= now] or usable
        priority = min((one.endpoint.priority for one in left), default=0)
        left = [one for one in left if one.endpoint.priority == priority]
        limit = min((one.endpoint.distance for one in left), default=0)
        return [one for one in left if one.endpoint.distance <= limit + self.config.distance_margin]

    def _begin(self, choices: Sequence[_State], key: str | bytes | None, now: float) -> Attempt:
        if key is not None:
            state = _by_hash(choices, key.encode() if isinstance(key, str) else key)
        elif self.config.policy == "round_robin":
            state = _in_turn(choices)
        else:
            state = self._better_of_two(choices, now)
        state.requests += 1
        state.in_flight += 1
        is_probe = bool(state.ejection) and state.probe_at <= now
        if is_probe:  # the next one is due only if this one takes very long
            state.probe_at = now + self.config.ejection_max
            self._choices_until = -inf
        return Attempt(state.endpoint, now, is_probe, state)

    def _better_of_two(self, choices: Sequence[_State], now: float) -> _State:
        bounds = self._bounds if choices is self._choices else _bounds_of(choices)
        first, *others = self._random.choices(choices, cum_weights=bounds, k=4)
        second = next((one for one in others if one is not first), first)
        if first.ejection and first.probe_at <= now:
            return first  # its old latency must not prevent the probe
        comparable = now - min(first.measured_at, second.measured_at) < LATENCY_SECONDS
        unit = min(first.endpoint.weight, second.endpoint.weight)

        def cost(one: _State) -> float:
            queue = 1 + one.in_flight * unit / one.endpoint.weight
            return queue * one.latency if comparable else queue

        return second if COST_MARGIN * cost(second) < cost(first) else first

    def _refill(self, now: float, deposit: float) -> None:
        """Update the retry budget, which is a token bucket."""
        elapsed = 0.0 if self._budget_at is None else now - self._budget_at
        earned = deposit + elapsed * self.config.retry_rate
        self._budget, self._budget_at = min(self._budget + earned, self.config.retry_burst), now


def _bounds_of(choices: Sequence[_State]) -> list[int]:
    return list(accumulate(one.endpoint.weight for one in choices))


def _in_turn(choices: Sequence[_State]) -> _State:
    """Choose by smooth weighted round robin: each earns its weight, and the richest one pays."""
    for one in choices:
        one.credit += one.endpoint.weight
    richest = max(choices, key=lambda one: one.credit)
    richest.credit -= sum(one.endpoint.weight for one in choices)
    return richest


def _by_hash(choices: Sequence[_State], key: bytes) -> _State:
    """Choose by weighted rendezvous hashing (Schindelhauer and Schomaker, 2005)."""

    def score(one: _State) -> float:
        digest = blake2b(f"{one.endpoint.name}\0".encode() + key, digest_size=6).digest()
        return -one.endpoint.weight / log((int.from_bytes(digest) + 0.5) / 2**48)

    return max(choices, key=score)
