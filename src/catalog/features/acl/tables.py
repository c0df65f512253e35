"""The table of tokens, policies and roles.

Each command is a log entry of its own and changes one row at the end. So there is nothing to undo.
Links to policies and roles that were deleted since are left out when a token is resolved.
"""

from __future__ import annotations

from typing import Any, TypeVar, assert_never

from attrs import Factory, define

from catalog.features.acl.values import (
    ANONYMOUS,
    BUILT_IN,
    EVERYWHERE,
    MANAGEMENT,
    AccessCommand,
    BootstrapAccess,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    Policy,
    ResolvedToken,
    Role,
    SetPolicy,
    SetRole,
    SetToken,
    Token,
)
from catalog.state.refusals import conflict
from catalog.state.rows import written
from catalog.store.snapshot import AccessImage
from catalog.unchecked import replaced
from catalog.values.results import Reason, Refusal

W = TypeVar("W", Policy, Role)


@define
class AccessTable:
    """Policies and roles by ID, tokens by accessor ID."""

    index: int = 0
    """Index of the last change."""
    bootstrap: int = 0
    """Index of the last bootstrap; 0: there was none."""
    _policies: dict[str, Policy] = Factory(lambda: dict(BUILT_IN))
    _roles: dict[str, Role] = Factory(dict)
    _tokens: dict[str, Token] = Factory(lambda: {ANONYMOUS.accessor: ANONYMOUS})
    _accessors: dict[str, str] = Factory(lambda: {ANONYMOUS.secret: ANONYMOUS.accessor})
    """The accessor IDs by secret."""

    # Reads.

    def policies(self, wanted: str = "") -> tuple[Policy, ...]:
        """Return all policies by ID, or the one with this ID or name."""
        return _selected(self._policies, wanted)

    def roles(self, wanted: str = "") -> tuple[Role, ...]:
        """Return all roles by ID, or the one with this ID or name."""
        return _selected(self._roles, wanted)

    def tokens(self, accessor: str = "") -> tuple[Token, ...]:
        """Return all tokens by accessor ID, or one."""
        if accessor:
            return tuple(filter(None, [self._tokens.get(accessor)]))
        return tuple(token for _, token in sorted(self._tokens.items()))

    def by_secret(self, secret: str) -> Token | None:
        """Return the token with a secret, also if it has expired; `None`: there is none."""
        return self._tokens.get(self._accessors.get(secret, ""))

    def resolve(self, token: Token, datacenter: str) -> ResolvedToken:
        """Return a token with its roles, and with all policies that are valid in a data centre."""
        roles = tuple(self._roles[one] for one in token.roles if one in self._roles)
        policies: dict[str, Policy] = {}
        linking: tuple[Token | Role, ...] = (token, *roles)
        for one in linking:
            linked = (self._policies[link] for link in one.policies if link in self._policies)
            for policy in (*linked, *(identity.policy for identity in one.identities)):
                if not policy.datacenters or datacenter in (*policy.datacenters, EVERYWHERE):
                    policies[policy.name] = policy
        return ResolvedToken(token, tuple(policies.values()), roles)

    # Commands.

    def change(self, command: AccessCommand, index: int) -> Reason | None:
        """Carry out a command; return `None`, or why it was refused."""
        match command:
            case SetPolicy(policy):
                refused = self._set_policy(policy, command.cas, index)
            case SetRole(role):
                refused = self._set_role(role, command.cas, index)
            case SetToken(token):
                refused = self._set_token(token, command.cas, index)
            case DeletePolicy(policy_id):
                if policy_id in BUILT_IN:
                    return _built_in(f"policy {BUILT_IN[policy_id].name!r}")
                refused = _delete(self._policies, policy_id, "policy")
            case DeleteRole(role_id):
                refused = _delete(self._roles, role_id, "role")
            case DeleteToken(accessor):
                if accessor == ANONYMOUS.accessor:
                    return _built_in("the anonymous token")
                token = self._tokens.get(accessor, ANONYMOUS)
                refused = _delete(self._tokens, accessor, "token")
                if refused is None:
                    del self._accessors[token.secret]
            case BootstrapAccess(token, reset):
                if self.bootstrap and reset != self.bootstrap:
                    return Refusal.CONFLICT, (
                        f"ACL bootstrap no longer allowed (reset index: {self.bootstrap})"
                    )
                refused = self._set_token(
                    replaced(token, policies=(MANAGEMENT.id,)), cas=0, index=index
                )
                if refused is None:
                    self.bootstrap = index
            case _:
                assert_never(command)
        if refused is None:
            self.index = index
        return refused

    def _set_policy(self, new: Policy, cas: int | None, index: int) -> Reason | None:
        old = self._policies.get(new.id)
        refused = _check_row(self._policies, new, old, cas)
        if refused is not None:
            return refused
        usual = BUILT_IN.get(new.id)
        if usual is not None and (new.rules, new.datacenters) != (usual.rules, ()):
            return _built_in(f"the rules of policy {usual.name!r}")
        self._policies[new.id] = written(new, old, index)
        return None

    def _set_role(self, new: Role, cas: int | None, index: int) -> Reason | None:
        old = self._roles.get(new.id)
        refused = _check_row(self._roles, new, old, cas)
        policies = _linked(self._policies, new.policies)
        if refused is None and not isinstance(policies, tuple):
            refused = _unknown("policy", policies)
        if refused is None:
            self._roles[new.id] = written(replaced(new, policies=policies), old, index)
        return refused

    def _set_token(self, new: Token, cas: int | None, index: int) -> Reason | None:
        old = self._tokens.get(new.accessor)
        if refused := conflict(cas, old, "token %r", new.accessor):
            return refused
        if self._accessors.get(new.secret, new.accessor) != new.accessor:
            return Refusal.ID_TAKEN, "the secret is in use; nothing changed: choose another one"
        fixed = ("secret", "expires", "local")
        if old is not None and any(getattr(old, one) != getattr(new, one) for one in fixed):
            return Refusal.CONFLICT, (
                f"the secret, expiry and locality of token {new.accessor!r} cannot change; nothing "
                f"changed: create another token"
            )
        policies, roles = _linked(self._policies, new.policies), _linked(self._roles, new.roles)
        if not isinstance(policies, tuple):
            return _unknown("policy", policies)
        if not isinstance(roles, tuple):
            return _unknown("role", roles)
        token = replaced(new, policies=policies, roles=roles)
        self._tokens[new.accessor] = written(token, old, index)
        self._accessors[new.secret] = new.accessor
        return None

    # Snapshots.

    def image(self) -> AccessImage | None:
        """Return the content of this table in canonical order; `None`: it was never changed."""
        if not self.index:
            return None
        return AccessImage(self.policies(), self.roles(), self.tokens(), self.index, self.bootstrap)

    @classmethod
    def from_image(cls, image: AccessImage | None) -> AccessTable:
        """Return the table with this content."""
        if image is None:
            return cls()
        return cls(
            image.index,
            image.bootstrap,
            {one.id: one for one in image.policies},
            {one.id: one for one in image.roles},
            {one.accessor: one for one in image.tokens},
            {one.secret: one.accessor for one in image.tokens},
        )


def _selected(rows: dict[str, W], wanted: str) -> tuple[W, ...]:
    if wanted in rows:
        return (rows[wanted],)
    return tuple(row for _, row in sorted(rows.items()) if wanted in ("", row.name))


def _linked(rows: dict[str, W], links: tuple[str, ...]) -> tuple[str, ...] | str:
    """Return the IDs for IDs or names, without repetitions; or a text that is neither."""
    found: dict[str, None] = {}
    for link in links:
        rows_found = _selected(rows, link)
        if not rows_found:
            return link
        found[rows_found[0].id] = None
    return tuple(found)


def _check_row(rows: dict[str, W], new: W, old: W | None, cas: int | None) -> Reason | None:
    """Refuse a row with another index than expected, or with the name of another one."""
    what = type(new).__name__.lower()
    if refused := conflict(cas, old, f"{what} %r", new.id):
        return refused
    if any(one.name == new.name and one.id != new.id for one in rows.values()):
        return Refusal.ID_TAKEN, (
            f"a {what} with name {new.name!r} already exists; nothing changed: choose another name"
        )
    return None


def _delete(rows: dict[str, Any], id: str, what: str) -> Reason | None:
    if id not in rows:
        return _unknown(what, id)
    del rows[id]
    return None


def _unknown(what: str, id: str) -> Reason:
    return Refusal.UNKNOWN_ACCESS, f"{what} {id!r} does not exist; nothing changed"


def _built_in(what: str) -> Reason:
    return Refusal.BUILT_IN, f"{what} cannot be changed or deleted; nothing changed"
