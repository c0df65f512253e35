"""Tokens, policies and roles in the replicated state."""

from __future__ import annotations

from uuid import UUID

import pytest
from attrs import evolve

from catalog.registry.access.rules import RulesError
from catalog.features.acl.tables import (
    IS_BUILT_IN,
    TOKEN_TABLE,
    UNKNOWN_ACCESS,
    AccessTables,
    BootstrapAccess,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    SetPolicy,
    SetRole,
    SetToken,
)
from catalog.registry.access.values import (
    ANONYMOUS,
    BUILT_IN,
    MANAGEMENT,
    AccessRole,
    Identity,
    Policy,
    Token,
)
from catalog.store.command import Refusal
from tests.catalog.stores import Registry


def uuid(number: int) -> str:
    return str(UUID(int=number, version=4))


POLICY = Policy(uuid(1), "ops", '{"operator": "read"}')
ROLE = AccessRole(uuid(2), "admins", policies=["ops"])
TOKEN = Token(uuid(3), "secret", policies=["ops"], roles=["admins"])


@pytest.fixture
def change(registry, write):
    """Write a command; return the reason for its refusal, or None."""

    def change(*commands):
        return write(registry, *commands)[-1].refusal

    return change


@pytest.fixture
def table(registry):
    return AccessTables(registry)


def test_the_first_state_has_built_in_policies_and_the_anonymous_token(table):
    """They need no log entry."""
    assert tuple(BUILT_IN.values()) == table.policies()
    assert (ANONYMOUS,) == table.tokens()


def test_links_by_name_become_links_by_id(change, table):
    """A policy or role can thus be renamed later."""
    assert change(SetPolicy(POLICY), SetRole(ROLE), SetToken(TOKEN)) is None

    (token,) = table.tokens(TOKEN.accessor)
    assert (POLICY.id,) == token.policies
    assert (ROLE.id,) == token.roles


def test_a_link_to_an_unknown_policy_or_role_is_refused(change, table):
    """A misspelt name must not silently give fewer permissions."""
    assert UNKNOWN_ACCESS == change(SetToken(TOKEN))
    assert UNKNOWN_ACCESS == change(SetRole(ROLE))
    assert table.by_secret("secret") is None


def test_a_token_has_the_policies_of_its_roles_and_identities(change, table):
    """Each policy counts once, and only if it is valid in the data centre."""
    there = Policy(uuid(5), "there", "", datacenters=["dc2"])
    identities = [Identity("service", "web"), Identity("node", "n", ("dc2",))]
    token = evolve(TOKEN, policies=["ops", "there"], identities=identities)
    change(SetPolicy(POLICY), SetPolicy(there), SetRole(ROLE), SetToken(token))

    def names(datacenter: str) -> list[str]:
        found = table.resolve(table.by_secret("secret"), datacenter).policies
        return [policy.name for policy in found]

    assert names("dc1") == ["ops", "service identity web"]
    assert names("dc2") == ["ops", "there", "service identity web", "node identity n"]


def test_a_deleted_policy_is_taken_from_its_tokens(change, table):
    """This includes tokens that have it through a role."""
    change(SetPolicy(POLICY), SetRole(ROLE), SetToken(TOKEN), DeletePolicy(POLICY.id))
    assert () == table.resolve(table.by_secret("secret"), "dc1").policies

    change(DeleteRole(ROLE.id))
    assert () == table.resolve(table.by_secret("secret"), "dc1").roles


def test_names_and_secrets_are_unique(change):
    """Two policies with one name would make links ambiguous."""
    change(SetPolicy(POLICY), SetToken(evolve(TOKEN, roles=())))

    assert Refusal.ID_TAKEN == change(SetPolicy(evolve(POLICY, id=uuid(9))))
    assert Refusal.ID_TAKEN == change(SetToken(evolve(TOKEN, accessor=uuid(9), roles=())))


@pytest.mark.parametrize("changed", [{"secret": "other"}, {"expires": 5.0}, {"local": True}])
def test_secret_expiry_and_locality_of_a_token_never_change(change, table, changed):
    """Consul has the same rule."""
    token = Token(uuid(3), "secret")
    change(SetToken(token))

    assert Refusal.CONFLICT == change(SetToken(evolve(token, **changed)))
    assert table.by_secret("secret") is not None


def test_a_new_token_does_not_replace_another_one(change):
    """`cas=0` creates a token, and any other index replaces the token with that index."""
    change(SetToken(Token(uuid(3), "secret")))

    assert Refusal.CONFLICT == change(SetToken(Token(uuid(3), "secret"), cas=0))
    assert change(SetToken(Token(uuid(3), "secret", "new text"), cas=1)) is None


def test_built_in_policies_can_only_be_renamed(change, table):
    """Their rules are those of this version."""
    assert IS_BUILT_IN == change(SetPolicy(Policy(MANAGEMENT.id, "weak")))
    assert IS_BUILT_IN == change(DeletePolicy(MANAGEMENT.id))
    assert IS_BUILT_IN == change(DeleteToken(ANONYMOUS.accessor))

    assert change(SetPolicy(evolve(MANAGEMENT, name="everything"))) is None
    assert table.policies("everything")[0].id == MANAGEMENT.id


def test_the_anonymous_token_can_have_policies(change, table):
    """They apply to all callers without a token."""
    change(SetPolicy(POLICY), SetToken(evolve(ANONYMOUS, policies=["ops"])))

    assert table.by_secret("anonymous").policies == (POLICY.id,)


def test_a_deleted_token_is_unknown(change, table):
    """Its secret can be used for another one."""
    change(SetToken(Token(uuid(3), "secret")), DeleteToken(uuid(3)))
    assert table.by_secret("secret") is None
    assert UNKNOWN_ACCESS == change(DeleteToken(uuid(3)))
    assert change(SetToken(Token(uuid(4), "secret"))) is None


def test_the_first_token_is_created_once_and_again_after_a_reset(registry, write):
    """The refusal names the index that a reset needs."""
    first, second = (BootstrapAccess(Token(uuid(one), f"secret {one}")) for one in (1, 2))
    write(registry, first)
    (refused,) = write(registry, second)
    assert refused.detail == "ACL bootstrap no longer allowed (reset index: 1)"

    (done,) = write(registry, evolve(second, reset=1))
    assert done.ok
    assert len(AccessTables(registry).tokens()) == 3


def test_snapshots_contain_the_access_state(change, registry):
    """A replica that is restored decides as the others do."""
    change(SetPolicy(POLICY), SetRole(ROLE), SetToken(TOKEN), BootstrapAccess(Token(uuid(8), "x")))
    other = Registry()
    other.restore(registry.to_bytes())

    one, two = AccessTables(registry), AccessTables(other)
    assert (one.tokens(), one.policies(), one.roles()) == (
        two.tokens(),
        two.policies(),
        two.roles(),
    )
    assert one.bootstrap == two.bootstrap > 0
    assert registry.to_bytes() == other.to_bytes()


def test_readers_are_notified_of_changes(write):
    """This includes readers of tokens and policies, and requests whose token may be gone."""
    registry, calls = Registry(), []
    registry.attach(TOKEN_TABLE.topic(), lambda: calls.append(1))
    write(registry, SetToken(Token(uuid(3), "secret")), DeleteToken(uuid(9)))

    assert calls == [1]


def test_rules_are_parsed_where_a_policy_is_made():
    """Replicas apply the rules, and never parse a text."""
    with pytest.raises(RulesError, match="not a resource"):
        Policy(uuid(1), "ops", '{"keyprefix": {}}')


@pytest.mark.parametrize("secret", ["", "<hidden>", "a\nb"])
def test_the_text_for_a_hidden_secret_is_no_secret(secret):
    """Otherwise a token that was read with its secret hidden could be written like that."""
    with pytest.raises(ValueError):
        Token(uuid(1), secret)
