"""The tables of tokens, policies and roles, and their commands.

The built-in policies and the anonymous token are not stored until they are changed. Links to
policies and roles that were deleted since are left out when a token is resolved.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeAlias, TypeVar

from attrs import field, frozen
from attrs.validators import instance_of

from catalog.registry.access.values import (
    ANONYMOUS,
    BUILT_IN,
    EVERYWHERE,
    MANAGEMENT,
    AccessRole,
    Policy,
    ResolvedToken,
    Token,
)
from catalog.limits import check_index, check_name
from catalog.needs import WRITE, Need
from catalog.unchecked import evolve_unchecked
from catalog.store.command import Command, Refusal, Refuse, check_cas
from catalog.store.table import Table

if TYPE_CHECKING:
    from catalog.store.content import Store


Named = TypeVar("Named", Policy, AccessRole)

UNKNOWN_ACCESS: Final = "unknown token, policy or role"
IS_BUILT_IN: Final = "built in"
"""The codes of refusals; the second means that a built-in row cannot be changed in this way."""


@frozen
class LastBootstrap:
    """The last creation of a management token without any permission."""

    accessor: str
    create_index: int = 0
    modify_index: int = 0


def _to_subscribe(_index: str, _value: str) -> Iterable[Need]:
    """Return the need for a subscription, which `default_policy` never grants."""
    return (Need("acl", WRITE),)


POLICY_TABLE: Final = Table("acl-policies", Policy, "id", watch_needs=_to_subscribe)
ROLE_TABLE: Final = Table("acl-roles", AccessRole, "id", watch_needs=_to_subscribe)
TOKEN_TABLE: Final = Table(
    "acl-tokens",
    Token,
    "accessor",
    {"secret": lambda one: [one.secret]},
    watch_needs=_to_subscribe,
)
BOOTSTRAP_TABLE: Final = Table("acl-bootstrap", LastBootstrap, key="", watch_needs=_to_subscribe)
ACCESS_TABLES: Final[tuple[Table[Any], ...]] = (
    POLICY_TABLE,
    ROLE_TABLE,
    TOKEN_TABLE,
    BOOTSTRAP_TABLE,
)


@frozen
class AccessTables:
    """Reads the tables together with the built-in rows."""

    _db: Store

    @property
    def bootstrap(self) -> int:
        """Index of the last bootstrap; 0: there was none."""
        last = self._db[BOOTSTRAP_TABLE].get()
        return 0 if last is None else last.create_index

    def policy(self, policy_id: str) -> Policy | None:
        """Return the policy with an ID, or `None`."""
        return self._db[POLICY_TABLE].get(policy_id) or BUILT_IN.get(policy_id)

    def policies(self, wanted: str = "") -> tuple[Policy, ...]:
        """Return all policies by ID, or the one with this ID or name."""
        return _selected((*BUILT_IN.values(), *self._db[POLICY_TABLE].all()), wanted)

    def roles(self, wanted: str = "") -> tuple[AccessRole, ...]:
        """Return all roles by ID, or the one with this ID or name."""
        return _selected(self._db[ROLE_TABLE].all(), wanted)

    def token(self, accessor: str) -> Token | None:
        """Return the token with an accessor ID, or `None`."""
        built_in = ANONYMOUS if accessor == ANONYMOUS.accessor else None
        return self._db[TOKEN_TABLE].get(accessor) or built_in

    def tokens(self, accessor: str = "") -> tuple[Token, ...]:
        """Return all tokens by accessor ID, or one."""
        if accessor:
            return tuple(filter(None, [self.token(accessor)]))
        by_accessor = {one.accessor: one for one in (ANONYMOUS, *self._db[TOKEN_TABLE].all())}
        return tuple(token for _, token in sorted(by_accessor.items()))

    def by_secret(self, secret: str) -> Token | None:
        """Return the token with a secret, also if it has expired; `None`: there is none."""
        built_in = ANONYMOUS if secret == ANONYMOUS.secret else None
        return next(iter(self._db[TOKEN_TABLE].where("secret", secret)), built_in)

    def resolve(self, token: Token, datacenter: str) -> ResolvedToken:
        """Return a token with its roles, and with all policies that are valid in a data centre."""
        roles = tuple(filter(None, map(self._db[ROLE_TABLE].get, token.roles)))
        policies: dict[str, Policy] = {}
        linking: tuple[Token | AccessRole, ...] = (token, *roles)
        for one in linking:
            linked = filter(None, map(self.policy, one.policies))
            for policy in (*linked, *(identity.policy for identity in one.identities)):
                if not policy.datacenters or datacenter in (*policy.datacenters, EVERYWHERE):
                    policies[policy.name] = policy
        return ResolvedToken(token, tuple(policies.values()), roles)


class _Change(Command[None]):
    """A command that servers propose for the requests `ChangeAccess` and `Bootstrap`."""

    __slots__ = ()
    internal: ClassVar[bool] = True


@frozen
class SetPolicy(_Change):
    """Add a policy, or replace the one with its ID."""

    policy: Policy = field(validator=instance_of(Policy))
    cas: int | None = field(default=None, kw_only=True, validator=check_index)
    """See `check_cas`."""

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        new = self.policy
        _check_row(AccessTables(db).policies(), new, self.cas)
        usual = BUILT_IN.get(new.id)
        if usual is not None and (new.rules, new.datacenters) != (usual.rules, ()):
            raise _built_in(f"the rules of policy {usual.name!r}")
        db[POLICY_TABLE].put(new)


@frozen
class SetRole(_Change):
    """Add a role, or replace the one with its ID."""

    role: AccessRole = field(validator=instance_of(AccessRole))
    cas: int | None = field(default=None, kw_only=True, validator=check_index)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        tables = AccessTables(db)
        _check_row(tables.roles(), self.role, self.cas)
        policies = _linked(tables.policies(), self.role.policies, "policy")
        db[ROLE_TABLE].put(evolve_unchecked(self.role, policies=policies))


@frozen
class SetToken(_Change):
    """Add a token, or replace the one with its accessor ID; its secret and expiry never change."""

    token: Token = field(validator=instance_of(Token))
    cas: int | None = field(default=None, kw_only=True, validator=check_index)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        _set_token(db, self.token, self.cas)


@frozen
class DeletePolicy(_Change):
    """Delete a policy; its tokens and roles stay, without it."""

    policy: str = field(validator=check_name)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        if self.policy in BUILT_IN:
            raise _built_in(f"policy {BUILT_IN[self.policy].name!r}")
        if db[POLICY_TABLE].delete(self.policy) is None:
            raise _unknown("policy", self.policy)


@frozen
class DeleteRole(_Change):
    """Delete a role; its tokens stay, without it."""

    role: str = field(validator=check_name)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        if db[ROLE_TABLE].delete(self.role) is None:
            raise _unknown("role", self.role)


@frozen
class DeleteToken(_Change):
    """Delete a token."""

    accessor: str = field(validator=check_name)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        if self.accessor == ANONYMOUS.accessor:
            raise _built_in("the anonymous token")
        if db[TOKEN_TABLE].delete(self.accessor) is None:
            raise _unknown("token", self.accessor)


@frozen
class BootstrapAccess(_Change):
    """Create the first token that may do everything; possible once, and again after a reset."""

    token: Token = field(validator=instance_of(Token))
    reset: int | None = field(default=None, validator=check_index)
    """The index of the last bootstrap, which proves access to the leader's data directory."""

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        last = AccessTables(db).bootstrap
        if last and self.reset != last:
            raise Refuse(f"ACL bootstrap no longer allowed (reset index: {last})", Refusal.CONFLICT)
        _set_token(db, evolve_unchecked(self.token, policies=(MANAGEMENT.id,)), cas=0)
        db[BOOTSTRAP_TABLE].delete()  # so that the new row has its own `create_index`
        db[BOOTSTRAP_TABLE].put(LastBootstrap(self.token.accessor))


AccessCommand: TypeAlias = (
    SetPolicy | SetRole | SetToken | DeletePolicy | DeleteRole | DeleteToken | BootstrapAccess
)


def _set_token(db: Store, new: Token, cas: int | None) -> None:
    tables = AccessTables(db)
    old = tables.token(new.accessor)
    check_cas(cas, old, "token %r", new.accessor)
    if (tables.by_secret(new.secret) or new).accessor != new.accessor:
        raise Refuse("the secret is in use: choose another one", Refusal.ID_TAKEN)
    fixed = ("secret", "expires", "local")
    if old is not None and any(getattr(old, one) != getattr(new, one) for one in fixed):
        raise Refuse(
            f"the secret, expiry and locality of token {new.accessor!r} cannot change: create "
            f"another token",
            Refusal.CONFLICT,
        )
    policies = _linked(tables.policies(), new.policies, "policy")
    roles = _linked(tables.roles(), new.roles, "role")
    db[TOKEN_TABLE].put(evolve_unchecked(new, policies=policies, roles=roles))


def _selected(rows: Iterable[Named], wanted: str) -> tuple[Named, ...]:
    """Return all rows by ID, or the one with this ID or name; a later row hides an earlier one."""
    by_id = {row.id: row for row in rows}
    if wanted in by_id:
        return (by_id[wanted],)
    return tuple(row for _, row in sorted(by_id.items()) if wanted in ("", row.name))


def _linked(rows: tuple[Named, ...], links: tuple[str, ...], what: str) -> tuple[str, ...]:
    """Return the IDs for IDs or names, without repetitions; refuse a text that is neither."""
    ids = {row.name: row.id for row in rows} | {row.id: row.id for row in rows}
    for link in links:
        if link not in ids:
            raise _unknown(what, link)
    return tuple(dict.fromkeys(ids[link] for link in links))


def _check_row(rows: tuple[Named, ...], new: Named, cas: int | None) -> None:
    """Refuse a row with another index than expected, or with the name of another one."""
    what = "policy" if isinstance(new, Policy) else "role"
    check_cas(cas, next((one for one in rows if one.id == new.id), None), f"{what} %r", new.id)
    if any(one.name == new.name and one.id != new.id for one in rows):
        raise Refuse(
            f"a {what} with name {new.name!r} already exists: choose another name",
            Refusal.ID_TAKEN,
        )


def _unknown(what: str, id: str) -> Refuse:
    return Refuse(f"{what} {id!r} does not exist", UNKNOWN_ACCESS)


def _built_in(what: str) -> Refuse:
    return Refuse(f"{what} cannot be changed or deleted", IS_BUILT_IN)
