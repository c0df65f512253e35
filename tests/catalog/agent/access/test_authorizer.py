"""Tests of calls that access control denies, filters or permits."""

from __future__ import annotations

import time
from uuid import uuid4

import pytest
import trio

from catalog import connect
from catalog._agent.access.agent_tokens import AgentToken, AgentTokens
from catalog._agent.access.server import AccessServer
from catalog._agent.local.registrar import Registrar
from catalog._agent.lookups import Lookups
from catalog._calls.read_options import ReadOptions
from catalog._cluster.callers import READ
from catalog._cluster.config.access import AccessConfig
from catalog._cluster.membership import Membership
from catalog._registry.access.authorizer import permissions_of
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Token
from catalog._registry.keys.part import Keys
from catalog._registry.services.values import Service
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from catalog._registry.steps import PutKey, ReadKey
from catalog._registry.transactions import Aborted, Transactions
from catalog.errors import AccessDisabled, Denied, Refusal, TokenNotFound
from tests.catalog.agent.access.conftest import ROOT, create

READ_A = {"key_prefix": {"a/": {"policy": "read"}}}
WRITE_A = {"key_prefix": {"a/": {"policy": "write"}}}
INSTANCES = {"service_prefix": {"": {"policy": "read"}}, "node_prefix": {"": {"policy": "read"}}}


@pytest.fixture
def root(agent):
    return agent.with_token(ROOT)


async def user_with(agent, rules):
    return agent.with_token((await create(agent, rules)).secret)


@pytest.mark.long
async def test_a_refusal_names_the_token_by_its_accessor_and_the_missing_permission(agent):
    """The text is Consul's, and never contains the secret."""
    token = await create(agent, READ_A)

    with pytest.raises(Denied) as error:
        await agent.with_token(token.secret).put("a/b", b"1")

    assert str(error.value) == (
        f"Permission denied: token with AccessorID '{token.accessor}' lacks permission "
        f"'key:write' on \"a/b\""
    )


async def test_without_a_token_the_anonymous_one_decides(agent):
    """The refusal says so, because many forget to present theirs."""
    with pytest.raises(Denied) as error:
        await agent.read(Tokens.tokens)

    assert str(error.value) == (
        "Permission denied: anonymous token lacks permission 'acl:read'. The anonymous token is "
        "used implicitly when a request does not specify a token."
    )


async def test_an_unknown_token_is_refused_even_for_lists(agent):
    """An empty list would look like an empty catalog."""
    unauthorized = agent.with_token("x")
    for call in (
        unauthorized.keys,
        lambda: unauthorized.call(Lookups.nodes),
        lambda: unauthorized.get("a"),
    ):
        with pytest.raises(TokenNotFound, match="ACL not found"):
            await call()


async def test_a_token_that_has_expired_is_unknown_at_once(agent, monkeypatch):
    """It is refused even before the leader has deleted it."""
    token = await create(agent, {}, expires=time.time() + 600)
    user = agent.with_token(token.secret)
    await user.keys()
    await user.call(Membership.members)
    monkeypatch.setattr(agent.node.access._authorizer, "wall_clock", lambda: token.expires)

    with pytest.raises(TokenNotFound):
        await user.keys()
    with pytest.raises(TokenNotFound):
        await user.call(Membership.members)


async def test_lists_are_filtered_and_report_it(agent, root):
    """This covers keys, values, services, nodes, members and the agent's own services."""
    for key in ("a/1", "b/1"):
        await root.put(key, b"x")
    await root.register(Service("web"))
    user = await user_with(agent, READ_A)

    keys = await user.read(Keys.names)
    assert (keys.value, keys.filtered) == (("a/1",), True)
    assert [entry.key for entry in (await user.read(Keys.items)).value] == ["a/1"]
    assert {} == (await user.call(Lookups.services)).value
    assert () == (await user.call(Lookups.nodes)).value
    assert () == (await user.call(Lookups.lookup, "web")).value.instances
    assert () == await user.call(Membership.members)
    assert {} == await user.call(Membership.versions)
    assert () == await user.call(Registrar.services)

    everything = await root.read(Keys.names)
    assert (everything.value, everything.filtered) == (("a/1", "b/1"), False)


async def test_a_batch_runs_only_its_permitted_commands(agent, root):
    """Calls that are made together share a log entry, but not their fate."""
    user, denied = await user_with(agent, WRITE_A), set()

    async def put(key: str) -> None:
        try:
            await user.put(key, b"")
        except Denied:
            denied.add(key)

    async with trio.open_nursery() as nursery:
        for key in ("b", "a/1", "c", "a/2"):
            nursery.start_soon(put, key)

    assert denied == {"b", "c"}
    assert ("a/1", "a/2") == await root.keys()


async def test_arguments_that_break_the_permission_function_are_reported_as_invalid(root, caplog):
    """Otherwise anybody could fill the server's log with errors, and would not learn the reason."""
    with pytest.raises(Denied, match="an argument is invalid: a transaction has 1 to"):
        await root.read(Transactions.read, ())

    assert "check has raised" not in caplog.text


async def test_a_transaction_with_a_forbidden_step_does_nothing(agent, root):
    """The result says which step it was."""
    user = await user_with(agent, WRITE_A)

    with pytest.raises(Aborted) as refused:
        await user.transact([PutKey("a/1", b""), PutKey("b", b"")])

    assert [part.code for part in refused.value.outcome.parts] == ["", Refusal.DENIED]
    assert () == await root.keys()


async def test_a_transaction_returns_only_the_values_that_the_caller_may_read(agent, root):
    """Steps that read need no permission, and show nothing without one."""
    await root.transact([PutKey("a/1", b"1"), PutKey("b", b"2")])
    user = await user_with(agent, READ_A)

    outcome = await user.transact([ReadKey("a/1"), ReadKey("b")])

    assert [[entry.value for entry in part.values] for part in outcome.parts] == [[b"1"], []]


async def test_a_prefix_is_deleted_only_with_permission_for_everything_below(agent):
    """A deny somewhere below protects its keys."""
    rules = {"key_prefix": {"a/": {"policy": "write"}, "a/private/": {"policy": "deny"}}}
    user = await user_with(agent, rules)

    with pytest.raises(Denied):
        await user.do(Keys.delete, "a/", recurse=True)
    await user.do(Keys.delete, "a/public/", recurse=True)


async def test_the_case_of_a_service_name_gives_no_other_permissions(agent, root):
    """The catalog finds "WEB" and "web" in one place."""
    rules = {**INSTANCES, "service": {"web": {"policy": "deny"}}}
    await root.register(Service("web"))
    user = await user_with(agent, {**rules, "service_prefix": {"": {"policy": "write"}}})

    with pytest.raises(Denied):
        async with user.subscribe("WEB") as web:
            await anext(web)
    with pytest.raises(Denied):
        await user.register(Service("Web", "other"))


async def test_a_service_id_is_reused_only_with_permission_for_its_former_name(agent, root):
    """Otherwise registering would be a way to remove the service of another team."""
    await root.register(Service("web", "1"))
    user = await user_with(agent, {"service": {"db": {"policy": "write"}}})

    with pytest.raises(Denied, match="web"):
        await user.register(Service("db", "1"))


async def test_write_access_to_a_node_allows_removing_its_services(agent, root):
    """This includes services whose own token has ended."""
    mine = await create(agent, {"service": {"web": {"policy": "write"}}})
    await agent.with_token(mine.secret).register(Service("web"))
    await root.do(Tokens.delete_token, mine.accessor)

    await (await user_with(agent, {"node": {"n1": {"policy": "write"}}})).deregister("web")

    assert () == (await root.lookup("web")).instances


async def test_a_session_belongs_to_its_node(agent, root, eventually):
    """Session permissions for another node allow neither creating nor ending it."""

    async def has_node() -> bool:
        return (await root.call(Lookups.node, "n1")).value is not None

    session = SessionRecord(str(uuid4()), "n1")
    user = await user_with(agent, {"session": {"n2": {"policy": "write"}}})
    with pytest.raises(Denied):
        await user.do(Sessions.create, session)
    await eventually(has_node)
    await root.do(Sessions.create, session)

    with pytest.raises(Denied):
        await user.do(Sessions.destroy, session.id)
    assert () == (await user.read(Sessions.all)).value


async def test_a_blocking_query_fails_as_soon_as_its_token_is_deleted(agent, root):
    """It would otherwise deliver changes for minutes."""
    token = await create(agent, READ_A)
    user = agent.with_token(token.secret)
    index = (await user.read(Keys.get, "a/b")).index

    async def wait() -> None:
        with pytest.raises(TokenNotFound):
            await user.query(ReadOptions(after=index, wait=60), Keys.get, "a/b")

    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await trio.sleep(0.1)
            await root.do(Tokens.delete_token, token.accessor)


async def test_secrets_are_shown_only_to_those_who_may_write_them(agent, root, make_token):
    """Callers can always see their own secret."""
    reader = await make_token(agent, {"acl": "read"})

    secrets = {token.secret for token in (await agent.with_token(reader).read(Tokens.tokens)).value}
    assert secrets == {"<hidden>", reader}
    assert ROOT in {token.secret for token in (await root.read(Tokens.tokens)).value}


async def test_snapshots_and_keys_of_gossip_have_permissions_of_their_own(agent, tmp_path):
    """A snapshot contains all secrets."""
    user = await user_with(agent, {"operator": "write", "acl": "read"})
    with pytest.raises(Denied, match="acl:write"):
        await user.backup(tmp_path / "backup")
    with pytest.raises(Denied, match="keyring:read"):
        await user.call(Membership.change_keys)


async def test_the_first_token_cannot_be_created_twice(agent):
    """The management token of the configuration counts."""
    with pytest.raises(Denied, match=r"no longer allowed \(reset index: \d+\)"):
        await agent.call(AccessServer.bootstrap)


async def test_an_explanation_names_rule_and_policy(agent):
    """A caller may explain its own token; any other token needs a permission."""
    bearer = await (await user_with(agent, READ_A)).read(Tokens.resolve)
    allowed, denied = (str(permissions_of(bearer).decide("key", READ, key)) for key in ("a/b", "b"))

    assert allowed.startswith('allowed by key_prefix "a/" { policy = "read" } of policy')
    assert denied == "denied by the default policy"
    with pytest.raises(Denied):
        await agent.read(Tokens.resolve, bearer.accessor)


async def test_a_server_does_not_copy_the_rules_of_a_token_for_each_request(agent):
    """It resolves the token twice for each read, so a large policy made all reads slow."""
    user = await user_with(agent, READ_A)
    first, second = [dict((await user.read(Tokens.resolve)).policies) for _ in range(2)]

    assert first
    assert all(rules is second[name] for name, rules in first.items())


async def test_key_permissions_do_not_allow_writing_tokens(agent, make_token):
    """The permission to write keys says nothing about tokens."""
    secret = await make_token(agent, {"key_prefix": {"": {"policy": "write"}}})
    async with connect(agent.address, token=secret) as client:
        with pytest.raises(Denied, match="acl:write"):
            await client.do(Tokens.set_token, Token(str(uuid4()), "x"))


@pytest.mark.parametrize(
    "acl", [AccessConfig(enabled=True, default_policy="deny", report_only=True)]
)
async def test_report_only_mode_logs_what_it_would_deny(agent, caplog):
    """Everything works as before, except for changes of tokens and policies."""
    await agent.put("a", b"1")
    assert ("a",) == await agent.keys()
    assert b"1" == (await agent.with_token("unknown").read(Keys.get, "a")).value.value
    await agent.with_token("unknown").register(Service("web"))

    assert "Keys.put would be denied" in caplog.text
    assert "Keys.names would be denied" in caplog.text
    assert "Keys.get would be denied: its token does not exist" in caplog.text
    assert "claim would be denied: its token does not exist" in caplog.text
    with pytest.raises(Denied):
        await agent.read(Tokens.tokens)


@pytest.mark.parametrize("acl", [AccessConfig()])
async def test_tokens_cannot_be_created_while_access_control_is_disabled(agent):
    """Such a token would control the cluster once access control is enabled."""
    for call in (
        lambda: agent.call(AccessServer.bootstrap),
        lambda: agent.call(AgentTokens.set, AgentToken.AGENT, "x"),
        lambda: agent.read(Tokens.tokens),
        lambda: agent.do(Tokens.set_token, Token(str(uuid4()), "x")),
    ):
        with pytest.raises(AccessDisabled):
            await call()
