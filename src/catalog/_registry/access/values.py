"""Tokens, policies and roles.

A token is what a caller presents. It has policies, directly and through its roles. An identity
is shorthand for the standard policy of a service or a node. The authorizer decides with these
values.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final
from uuid import UUID

from attrs import Attribute, field, frozen
from attrs.validators import in_, instance_of, optional

from catalog._cluster.callers import HIDDEN, WRITE, Access, Caller, Need
from catalog._cluster.config.access import AccessConfig
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.access.rules import NAMED, UNNAMED, Rule, parse_rules
from catalog.limits import check_name, check_names, check_number, check_text, clip, seconds, strings
from quorum import Immutable

NAME: Final = re.compile(r"(builtin/)?[A-Za-z0-9_-]{1,128}")
"""Names of policies and roles, as in Consul."""
UUID_CHARS: Final = 36
"""The length of a UUID in its standard form: 32 hexadecimal digits and 4 hyphens."""
DEFAULTS: Final = {"allow": Access.WRITE, "deny": Access.DENY}
"""The access that `AccessConfig.default_policy` stands for."""


def _check_id(_self: object, attribute: Attribute[Any], value: str) -> None:
    if not _is_uuid(value):
        raise ValueError(f"{attribute.name} must be a UUID, not {value!r:.80}")


def _is_uuid(text: str) -> bool:
    """Return whether a string is a UUID of the standard length."""
    try:
        UUID(text)
    except (TypeError, ValueError, AttributeError):  # `UUID` raises any of these for a wrong type
        return False
    return len(text) == UUID_CHARS  # `UUID` also accepts braces and missing hyphens


def _check_policy_name(_self: object, _attribute: Attribute[Any], value: str) -> None:
    if not isinstance(value, str) or not NAME.fullmatch(value):
        raise ValueError(
            f"a policy or role has a name of 1 to 128 letters, digits, '-' and '_', not "
            f"{value!r:.200}"
        )


def _check_secret(self: object, attribute: Attribute[Any], value: str) -> None:
    check_name(self, attribute, value)
    if value == HIDDEN:
        raise ValueError(f"{HIDDEN!r} stands for a secret that was not shown, and cannot be one")


@frozen
class Identity:
    """The standard permissions for a service or node, granted without writing a policy."""

    kind: str = field(validator=in_(("service", "node")))
    """`service`: write this service and its sidecar, read all services and nodes.
    `node`: write this node, read all services."""
    name: str = field(validator=check_name)
    datacenters: tuple[str, ...] = field(default=(), converter=strings, validator=check_names)
    """The data centres in which the identity is valid; empty means all."""
    templated: bool = field(default=False, kw_only=True, validator=instance_of(bool))
    """True if a Consul client wrote the identity as a templated policy, and expects that form
    back."""

    @property
    def name_and_rules(self) -> tuple[str, tuple[Rule, ...]]:
        """The identity's rules, as `(name, rules)`. The name appears in explanations."""
        if self.kind == "service":
            rules: tuple[Rule, ...] = (
                Rule("service", Access.WRITE, self.name),
                Rule("service", Access.WRITE, f"{self.name}-sidecar-proxy"),
                Rule("service", Access.READ, prefix=True),
                Rule("node", Access.READ, prefix=True),
            )
        else:
            rules = (
                Rule("node", Access.WRITE, self.name),
                Rule("service", Access.READ, prefix=True),
            )
        return f"{self.kind} identity {self.name}", rules

    @property
    def policy(self) -> Policy:
        """The policy equivalent to this identity. It is not stored, so its ID is empty."""
        name, rules = self.name_and_rules
        return _policy_from_rules(id="", name=name, rules=rules, datacenters=self.datacenters)


@frozen
class Policy:
    """A named set of access rules."""

    id: str = field(validator=_check_id)
    name: str = field(validator=_check_policy_name)
    text: str = field(default="", validator=check_text)
    """The rules as they were written, in HCL or JSON."""
    description: str = field(default="", converter=clip, validator=check_text)
    datacenters: tuple[str, ...] = field(default=(), converter=strings, validator=check_names)
    """The data centres in which the policy is valid; empty means all."""
    rules: tuple[Rule, ...] = ()
    """The rules in `text`. They are parsed once, so that all agents apply the same ones."""
    create_index: int = 0
    modify_index: int = 0

    def __attrs_post_init__(self) -> None:
        # This cannot be the field's default: defaults are not encoded, so each reader would parse
        # the text again.
        if not self.rules:
            object.__setattr__(self, "rules", parse_rules(self.text))


def _policy_from_rules(
    id: str, name: str, rules: tuple[Rule, ...], datacenters: tuple[str, ...]
) -> Policy:
    """Return a policy with these rules, and with a text that is generated from them."""
    # The constructor would reject the ID and the name of an identity's policy, so validate a
    # template with placeholders, then replace them without validation.
    template = Policy(MANAGEMENT_ID, "template", rules=rules)
    text = "\n".join(map(str, rules))
    return evolve_unchecked(template, id=id, name=name, text=text, datacenters=datacenters)


def _global_policy(id: str, name: str, description: str, access: Access) -> Policy:
    """Return a policy that grants the same access to all resources, in all data centres."""
    rules = (
        *(Rule(resource, access, prefix=True) for resource in NAMED),
        *(Rule(resource, access) for resource in UNNAMED),
    )
    policy = _policy_from_rules(id, name, rules, datacenters=())
    return evolve_unchecked(policy, description=description)


RESERVED: Final = "00000000-0000-0000-0000-0000000000"
"""The beginning of the IDs of built-in policies and tokens."""
MANAGEMENT_ID: Final = f"{RESERVED}01"
MANAGEMENT: Final = _global_policy(
    MANAGEMENT_ID,
    "global-management",
    "Builtin Policy that grants unlimited access",
    Access.WRITE,
)
READ_ONLY: Final = _global_policy(
    f"{RESERVED}02",
    "builtin/global-read-only",
    "Builtin Policy that grants unlimited read-only access to all components",
    Access.READ,
)
BUILT_IN: Final = {policy.id: policy for policy in (MANAGEMENT, READ_ONLY)}
"""Policies that always exist; only their names and descriptions can be changed."""


def _unique(value: Any) -> tuple[Any, ...]:
    """Convert a field's value to a tuple without duplicates, in the original order."""
    return tuple(dict.fromkeys(strings(value)))


@frozen
class AccessRole:
    """A named set of policies and identities that tokens can share."""

    id: str = field(validator=_check_id)
    name: str = field(validator=_check_policy_name)
    description: str = field(default="", converter=clip, validator=check_text)
    policies: tuple[str, ...] = field(default=(), converter=_unique, validator=check_names)
    """Policy IDs. Commands also accept policy names."""
    identities: tuple[Identity, ...] = field(default=(), converter=_unique)
    create_index: int = 0
    modify_index: int = 0


@frozen
class Token:
    """An ACL token, which grants permissions to callers that present its secret."""

    accessor: str = field(validator=_check_id)
    """Identifies the token in lists, logs and errors. It grants no access."""
    secret: str = field(repr=False, validator=_check_secret)
    description: str = field(default="", converter=clip, validator=check_text)
    policies: tuple[str, ...] = field(default=(), converter=_unique, validator=check_names)
    """Policy IDs. Commands also accept policy names."""
    roles: tuple[str, ...] = field(default=(), converter=_unique, validator=check_names)
    """Role IDs. Commands also accept role names."""
    identities: tuple[Identity, ...] = field(default=(), converter=_unique)
    local: bool = field(default=False, validator=instance_of(bool))
    """True if the token is only valid in the data centre that stores it."""
    expires: float | None = field(default=None, converter=seconds, validator=optional(check_number))
    """The expiry time in seconds since the epoch, or `None` if the token never expires."""
    created: float = 0.0
    """The creation time in seconds since the epoch."""
    create_index: int = 0
    modify_index: int = 0

    def visible_to(self, caller: Caller) -> Token:
        """Reveal the secret only to its bearer and to callers that may write tokens."""
        is_bearer = self.accessor == caller.accessor
        if is_bearer or caller.may(Need("acl", WRITE)):
            return self
        return evolve_unchecked(self, secret=HIDDEN)


ANONYMOUS: Final = Token(f"{RESERVED}02", "anonymous", "Anonymous Token")
"""The token used for callers that do not present one."""


@frozen
class ResolvedToken:
    """A token with everything that it is linked to."""

    token: Token
    policies: tuple[Policy, ...]
    """The policies attached directly, through roles and through identities."""
    roles: tuple[AccessRole, ...] = ()

    def visible_to(self, caller: Caller) -> ResolvedToken:
        """Return a copy whose secret is hidden, unless the caller may see it."""
        return evolve_unchecked(self, token=self.token.visible_to(caller))


@frozen
class Bearer(Immutable):
    """Everything needed to authorize one token's calls in one data centre."""

    accessor: str
    policies: tuple[tuple[str, tuple[Rule, ...]], ...] = ()
    """A `(name, rules)` pair for each policy and identity that is valid in the data centre."""
    default: Access = Access.DENY
    """The access level if no rule matches."""
    expires: float | None = None
    """See `Token.expires`."""


@frozen(kw_only=True)
class Enforcement:
    """Whether and how a data centre enforces tokens. The fields match `AccessConfig`."""

    enabled: bool = field(default=False, validator=instance_of(bool))
    default_policy: str = field(default="allow", validator=in_(tuple(DEFAULTS)))
    report_only: bool = field(default=False, validator=instance_of(bool))
    primary_datacenter: str = field(default="", validator=check_text)
    """The data centre whose tokens this one copies; empty if it manages its own."""

    def __str__(self) -> str:
        if not self.enabled:
            return "off"
        source = f", tokens from {self.primary_datacenter}" if self.primary_datacenter else ""
        mode = "report-only" if self.report_only else "enforced"
        return f"{mode} (default {self.default_policy}{source})"


def configured_enforcement(acl: AccessConfig, datacenter: str) -> Enforcement:
    """Return the enforcement that an agent's `[acl]` settings specify for its data centre."""
    return Enforcement(
        enabled=acl.enabled,
        default_policy=acl.default_policy,
        report_only=acl.report_only,
        primary_datacenter=_remote_primary(acl.primary_datacenter, datacenter),
    )


def _remote_primary(primary: str, datacenter: str) -> str:
    """Return the primary data centre's name, or an empty string if `datacenter` is the primary."""
    return "" if primary == datacenter else primary


def default_policy_name(default: Access) -> str:
    """Return the `default_policy` that gives this access."""
    return "deny" if default is Access.DENY else "allow"


def mode_of(enforcement: Enforcement, datacenter: str) -> Mode:
    """Return the stored form of these settings. `enabled` is stored as the row's key instead."""
    primary = _remote_primary(enforcement.primary_datacenter, datacenter)
    default = DEFAULTS[enforcement.default_policy]
    return Mode(default, datacenter, report_only=enforcement.report_only, primary=primary)


@frozen
class Mode:
    """The stored form of `Enforcement`."""

    default: Access
    datacenter: str
    report_only: bool = False
    primary: str = ""
    """The data centre whose tokens this one copies; empty if it manages its own."""


@frozen
class AccessRows:
    """The rows of all three tables, or changes to them. `None` stands for a deleted row."""

    tokens: Mapping[str, Token | None]
    policies: Mapping[str, Policy | None]
    roles: Mapping[str, AccessRole | None]
