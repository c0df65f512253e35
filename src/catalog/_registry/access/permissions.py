"""Authorization, as a pure function of a token's policies and the request.

A rule for the exact name takes precedence, then the longest matching prefix, then the cluster's
default. Thus `deny` on "a/" does not stop `write` on "a/b/". Where several policies have a rule for
the same name, deny wins, then write, list, read (as in Consul, acl/policy_authorizer.go). The
default never grants access to `acl`, which also covers snapshots: they contain every secret.

Any other resource is a feature, whose names are compared as "gpus/w1". A rule about "gpus" alone
covers all of them.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import Final

from attrs import frozen

from catalog._cluster.callers import ANY_WRITE, Access, Need
from catalog._registry.access.rules import NAMED, UNNAMED, Rule

PRECEDENCE: Final = (Access.DENY, Access.WRITE, Access.LIST, Access.READ)
"""Of several rules for the same name the one that comes first here wins."""
CACHED_MAX: Final = 10_000
"""The number of answers that `Permissions.allows` remembers."""

CACHED_CHARS_MAX: Final = 256
"""The answers for longer names are not remembered: any caller can ask for a huge one."""


@frozen
class Grant:
    """A rule, and the name of the policy that has it."""

    rule: Rule
    policy: str

    def __str__(self) -> str:
        return f"{self.rule} of policy {self.policy!r}"


@frozen
class Decision:
    """The decision about a request, with its reason."""

    allowed: bool
    grant: Grant | None
    """The rule that decided, or `None` if no rule matches and the cluster's default decided."""

    def __str__(self) -> str:
        verdict = "allowed" if self.allowed else "denied"
        reason = "the default policy" if self.grant is None else self.grant
        return f"{verdict} by {reason}"


class Permissions:
    """The combined permissions of a set of policies."""

    def __init__(self, policies: Iterable[tuple[str, Iterable[Rule]]], default: Access) -> None:
        """Index policies, given as `(name, rules)` pairs. `default` applies if no rule matches."""
        self._default = default
        self._exact: dict[tuple[str, str], Grant] = {}
        self._prefixes: dict[tuple[str, str], Grant] = {}
        for policy, rules in policies:
            for rule in rules:
                self._add(Grant(rule, policy))
        lengths = {len(prefix) for _, prefix in self._prefixes}
        self._prefix_lengths = sorted(lengths, reverse=True)
        """The distinct lengths of the prefixes, longest first."""
        self._decision_cache: dict[tuple[str, Access, str], bool] = {}
        """Threads share this cache without a lock, so it cannot be a `BoundedDict`."""
        self._reads_all: dict[str, bool] = {}

    def _add(self, grant: Grant) -> None:
        """Index a rule, unless an earlier rule for the same names takes precedence."""
        rule = grant.rule
        # A rule for the feature "gpus" covers all names within it, such as "gpus/w1".
        is_whole_feature = rule.resource == "feature" and "/" not in rule.name
        matches_by_prefix = rule.prefix or is_whole_feature
        grants = self._prefixes if matches_by_prefix else self._exact
        if is_whole_feature and rule.prefix:
            key = rule.resource, rule.name  # without the "/", so that "gp" also matches "gpus/w1"
        else:
            key = _key(rule.resource, rule.name)
        existing = grants.get(key)
        if existing is None or _takes_precedence(rule, existing.rule):
            grants[key] = grant

    def missing(self, needs: Iterable[Need]) -> Need | None:
        """Return the first permission that is not granted, or `None` if all are."""
        for need in needs:
            if not need.below and self.allows(need.resource, need.access, need.name):
                continue  # the common case, which is cached
            if not self.explain(need).allowed:
                return need
        return None

    def explain(self, need: Need) -> Decision:
        """Decide whether a permission or its alternative is granted, and by which rule."""
        decide = self.decide_below if need.below else self.decide
        decision = decide(need.resource, need.access, need.name)
        if decision.allowed or need.instead is None:
            return decision
        alternative = self.explain(need.instead)
        return alternative if alternative.allowed else decision

    def allows(self, resource: str, wanted: Access, name: str = "") -> bool:
        """Return whether `decide` allows an access. A cache speeds up filtering long lists."""
        if len(name) > CACHED_CHARS_MAX:
            return self.decide(resource, wanted, name).allowed
        cache_key = resource, wanted, name
        allowed = self._decision_cache.get(cache_key)
        if allowed is None:
            if len(self._decision_cache) >= CACHED_MAX:
                self._decision_cache.clear()
            allowed = self.decide(resource, wanted, name).allowed
            self._decision_cache[cache_key] = allowed
        return allowed

    def reads_all(self, resource: str) -> bool:
        """Return true if no name of a resource is hidden; the result is cached."""
        if resource not in self._reads_all:
            self._reads_all[resource] = self.decide_below(resource, Access.READ, "").allowed
        return self._reads_all[resource]

    def reads_any(self, resource: str) -> bool:
        """Return true unless every name of a resource is hidden."""
        # The empty prefix decides for all names that have no rule of their own.
        if self._decide_by_prefix(resource, Access.READ, "").allowed:
            return True
        for (rule_resource, _), grant in self._grants():
            if rule_resource == resource and grant.rule.access.includes(Access.READ):
                return True
        return False

    def decide(self, resource: str, wanted: Access, name: str = "") -> Decision:
        """Allow or deny an access to one name, or to a resource that has no names."""
        if resource == ANY_WRITE.resource:  # a rule for any resource is enough
            return self._decision_for(resource, wanted, self._first_grant_of(wanted))
        resource, name = _key(resource, name)
        grant = self._exact.get((resource, name))
        if grant is None:
            grant = self._longest_prefix_match(resource, name)
        return self._decision_for(resource, wanted, grant)

    def _first_grant_of(self, wanted: Access) -> Grant | None:
        """Return the first rule that allows an access to any resource, or `None` if none does."""
        for _, grant in self._grants():
            if grant.rule.access.includes(wanted):
                return grant
        return None

    def _decision_for(self, resource: str, requested: Access, grant: Grant | None) -> Decision:
        """Decide by the matching rule, or by the default if `grant` is `None`."""
        if grant is not None:
            access = grant.rule.access
        elif resource == "acl":
            access = Access.DENY  # a permissive default must not expose the tokens
        else:
            access = self._default
        return Decision(access.includes(requested), grant)

    def decide_below(self, resource: str, wanted: Access, prefix: str) -> Decision:
        """Allow an access only if it is allowed for every name that begins with a prefix."""
        resource, prefix = _key(resource, prefix)
        # A rule for exactly this name says nothing about longer names.
        decision = self._decide_by_prefix(resource, wanted, prefix)
        if not decision.allowed:
            return decision
        for (rule_resource, rule_name), grant in self._grants():
            is_below = rule_resource == resource and rule_name.startswith(prefix)
            if is_below and not grant.rule.access.includes(wanted):
                return Decision(allowed=False, grant=grant)
        return decision

    def _decide_by_prefix(self, resource: str, wanted: Access, name: str) -> Decision:
        """Decide by the longest matching prefix, and ignore the rules for exact names."""
        grant = self._longest_prefix_match(resource, name)
        return self._decision_for(resource, wanted, grant)

    def _grants(self) -> Iterable[tuple[tuple[str, str], Grant]]:
        """Return each grant with its resource and name."""
        return chain(self._exact.items(), self._prefixes.items())

    def _longest_prefix_match(self, resource: str, name: str) -> Grant | None:
        for length in self._prefix_lengths:
            if length <= len(name):
                grant = self._prefixes.get((resource, name[:length]))
                if grant is not None:
                    return grant
        return None


def _takes_precedence(rule: Rule, other: Rule) -> bool:
    return PRECEDENCE.index(rule.access) < PRECEDENCE.index(other.access)


def _key(resource: str, name: str) -> tuple[str, str]:
    """Return a resource and a name as they are compared with the rules."""
    if resource == "service":
        return resource, name.lower()  # in DNS, a service `WEB` is also found as `web`
    if resource == "feature" and "/" not in name:
        return resource, f"{name}/"  # the whole feature, which is a prefix of all its names
    if resource in NAMED or resource in UNNAMED:
        return resource, name
    return "feature", f"{resource}/{name}"  # a custom resource
