"""Tests of requests that access control denies, filters or permits."""

from __future__ import annotations

import time
from typing import Any
from uuid import uuid4

import pytest
import trio

from catalog import connect
from catalog.members import ChangeKeyring, Members
from catalog.config.access import AccessConfig
from catalog.errors import AccessDisabled, PermissionDenied, ProtocolError, TokenNotFound
from catalog.extend import Access
from catalog.features.acl.requests import (
    Authorize,
    Bootstrap,
    ChangeAccess,
    Question,
    ResolveToken,
    Tokens,
)
from catalog.features.acl.tables import DeleteToken, SetToken
from catalog.registry.access.values import Token
from catalog.features.kv.commands import DeleteKey, PutKey, ReadKey
from catalog.features.kv.queries import Get, Items, Keys
from catalog.features.local.requests import Deregister, LocalServices, Register
from catalog.features.services.queries import Lookup, Nodes, Services
from catalog.registry.services.values import Service
from catalog.features.sessions.table import CreateSession, DestroySession, Sessions
from catalog.registry.sessions.values import SessionRecord
from catalog.store.command import Refusal
from catalog.store.snapshot_requests import OpenSnapshot
from catalog.registry.transactions import Batch, Transaction
from catalog.store.write import Write
from catalog.watch.requests import Watch

ROOT = "root"
READ_A = {"key_prefix": {"a/": {"policy": "read"}}}
WRITE_A = {"key_prefix": {"a/": {"policy": "write"}}}
INSTANCES = {"service_prefix": {"": {"policy": "read"}}, "node_prefix": {"": {"policy": "read"}}}


async def test_a_refusal_names_the_token_by_its_accessor_and_the_missing_permission(
    agent, make_token
):
    """The text is Consul's, and never contains the secret."""
    secret = await make_token(agent, READ_A)
    accessor = (await agent.ask(ResolveToken(acl_token=secret))).token.accessor

    with pytest.raises(PermissionDenied) as error:
        await agent.ask(Write(PutKey("a/b", b"1"), acl_token=secret))

    assert str(error.value) == (
        f"Permission denied: token with AccessorID '{accessor}' lacks permission "
        f"'key:write' on \"a/b\""
    )


async def test_without_a_token_the_anonymous_one_decides(agent):
    """The refusal says so, because many forget to present theirs."""
    with pytest.raises(PermissionDenied) as error:
        await agent.ask(Tokens())

    assert str(error.value) == (
        "Permission denied: anonymous token lacks permission 'acl:read'. The anonymous token is "
        "used implicitly when a request does not specify a token."
    )


async def test_an_unknown_token_is_refused_even_for_lists(agent):
    """An empty list would look like an empty catalog."""
    for request in (Keys(acl_token="x"), Nodes(acl_token="x"), Get("a", acl_token="x")):
        with pytest.raises(TokenNotFound, match="ACL not found"):
            await agent.ask(request)


async def test_a_token_that_has_expired_is_unknown_at_once(agent, monkeypatch):
    """It is refused even before the leader has deleted it."""
    token = Token(str(uuid4()), "short", expires=time.time() + 600)
    await agent.ask(ChangeAccess(SetToken(token), acl_token=ROOT))
    await agent.ask(Keys(acl_token="short"))
    for module in ("resolver", "server"):
        monkeypatch.setattr(f"catalog.features.acl.{module}.time", lambda: token.expires)

    with pytest.raises(TokenNotFound):
        await agent.ask(Keys(acl_token="short"))


async def test_lists_are_filtered_and_report_it(agent, make_token):
    """This covers keys, values, services, nodes, members and the agent's own services."""
    for key in ("a/1", "b/1"):
        await agent.ask(Write(PutKey(key, b"x"), acl_token=ROOT))
    await agent.ask(Register(Service("web"), acl_token=ROOT))
    secret = await make_token(agent, READ_A)

    keys = await agent.ask(Keys(acl_token=secret))
    assert (keys.value, keys.filtered) == (("a/1",), True)
    assert [one.key for one in (await agent.ask(Items(acl_token=secret))).value] == ["a/1"]
    assert {} == (await agent.ask(Services(acl_token=secret))).value
    assert () == (await agent.ask(Nodes(acl_token=secret))).value
    assert () == (await agent.ask(Lookup("web", acl_token=secret))).value.instances
    assert () == await agent.ask(Members(acl_token=secret))
    assert () == await agent.ask(LocalServices(acl_token=secret))

    everything = await agent.ask(Keys(acl_token=ROOT))
    assert (everything.value, everything.filtered) == (("a/1", "b/1"), False)


async def test_a_batch_runs_only_its_permitted_commands(agent, make_token):
    """One service without permission does not keep an agent from registering the others."""
    secret = await make_token(agent, WRITE_A)
    batch = Batch([PutKey("b", b""), PutKey("a/1", b""), PutKey("c", b""), PutKey("a/2", b"")])

    applied = await agent.ask(Write(batch, acl_token=secret))

    assert applied.refusal == Refusal.DENIED
    assert [one.ok for one in applied.parts] == [False, True, False, True]
    assert ("a/1", "a/2") == (await agent.ask(Keys(acl_token=ROOT))).value


async def test_a_transaction_with_a_forbidden_step_does_nothing(agent, make_token):
    """The result says which step it was."""
    secret = await make_token(agent, WRITE_A)
    transaction = Transaction([PutKey("a/1", b""), PutKey("b", b"")])

    applied = await agent.ask(Write(transaction, acl_token=secret))

    assert [one.refusal for one in applied.parts] == [None, Refusal.DENIED]
    assert () == (await agent.ask(Keys(acl_token=ROOT))).value


async def test_a_transaction_returns_only_the_values_that_the_caller_may_read(agent, make_token):
    """Steps that read need no permission, and show nothing without one."""
    await agent.ask(Write(Batch([PutKey("a/1", b"1"), PutKey("b", b"2")]), acl_token=ROOT))
    secret = await make_token(agent, READ_A)
    steps = [ReadKey("a/1"), ReadKey("b")]

    applied = await agent.ask(Write(Transaction(steps), acl_token=secret))

    assert [[one.value for one in part.values] for part in applied.parts] == [[b"1"], []]


async def test_a_prefix_is_deleted_only_with_permission_for_everything_below(agent, make_token):
    """A deny somewhere below protects its keys."""
    rules = {"key_prefix": {"a/": {"policy": "write"}, "a/private/": {"policy": "deny"}}}
    secret = await make_token(agent, rules)

    with pytest.raises(PermissionDenied):
        await agent.ask(Write(DeleteKey("a/", recurse=True), acl_token=secret))
    await agent.ask(Write(DeleteKey("a/public/", recurse=True), acl_token=secret))


async def test_the_case_of_a_service_name_gives_no_other_permissions(agent, make_token):
    """The catalog finds "WEB" and "web" in one place."""
    rules = {**INSTANCES, "service": {"web": {"policy": "deny"}}}
    await agent.ask(Register(Service("web"), acl_token=ROOT))
    secret = await make_token(agent, {**rules, "service_prefix": {"": {"policy": "write"}}})

    with pytest.raises(PermissionDenied):
        await agent.ask(Watch("services", "service", "WEB", None, acl_token=secret))
    with pytest.raises(PermissionDenied):
        await agent.ask(Register(Service("Web", "other"), acl_token=secret))


async def test_a_service_id_is_reused_only_with_permission_for_its_former_name(agent, make_token):
    """Otherwise registering would be a way to remove the service of another team."""
    await agent.ask(Register(Service("web", "1"), acl_token=ROOT))
    secret = await make_token(agent, {"service": {"db": {"policy": "write"}}})

    with pytest.raises(PermissionDenied, match="web"):
        await agent.ask(Register(Service("db", "1"), acl_token=secret))


async def test_write_access_to_a_node_allows_removing_its_services(agent, make_token):
    """This includes services whose own token has ended."""
    mine = await make_token(agent, {"service": {"web": {"policy": "write"}}})
    await agent.ask(Register(Service("web"), acl_token=mine))
    accessor = (await agent.ask(ResolveToken(acl_token=mine))).token.accessor
    await agent.ask(ChangeAccess(DeleteToken(accessor), acl_token=ROOT))

    operator = await make_token(agent, {"node": {"n1": {"policy": "write"}}})
    await agent.ask(Deregister("web", acl_token=operator))

    assert () == (await agent.ask(Lookup("web", acl_token=ROOT))).value.instances


async def test_a_session_belongs_to_its_node(agent, make_token):
    """Session permissions for another node allow neither creating nor ending it."""
    session = SessionRecord(str(uuid4()), "n1")
    secret = await make_token(agent, {"session": {"n2": {"policy": "write"}}})
    with pytest.raises(PermissionDenied):
        await agent.ask(Write(CreateSession(session), acl_token=secret))
    await agent.ask(Write(CreateSession(session), acl_token=ROOT))

    with pytest.raises(PermissionDenied):
        await agent.ask(Write(DestroySession(session.id), acl_token=secret))
    assert () == (await agent.ask(Sessions(acl_token=secret))).value


async def test_a_blocking_query_fails_as_soon_as_its_token_is_deleted(agent, make_token):
    """It would otherwise deliver changes for minutes."""
    secret = await make_token(agent, READ_A)
    accessor = (await agent.ask(ResolveToken(acl_token=secret))).token.accessor
    index = (await agent.ask(Keys("a/", acl_token=secret))).index
    errors = []

    async def wait() -> None:
        try:
            await agent.ask(Keys("a/", after=index + 1000, wait=60, acl_token=secret))
            await agent.ask(Get("a/b", after=index, wait=60, acl_token=secret))
        except TokenNotFound as error:
            errors.append(error)

    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await trio.sleep(0.1)
            await agent.ask(ChangeAccess(DeleteToken(accessor), acl_token=ROOT))
    assert len(errors) == 1


async def test_secrets_are_shown_only_to_those_who_may_write_them(agent, make_token):
    """Callers can always see their own secret."""
    reader = await make_token(agent, {"acl": "read"})

    secrets = {one.secret for one in (await agent.ask(Tokens(acl_token=reader))).value}
    assert secrets == {"<hidden>", reader}
    assert ROOT in {one.secret for one in (await agent.ask(Tokens(acl_token=ROOT))).value}


async def test_snapshots_and_keys_of_gossip_have_permissions_of_their_own(agent, make_token):
    """A snapshot contains all secrets."""
    secret = await make_token(agent, {"operator": "write", "acl": "read"})
    for request in (OpenSnapshot(acl_token=secret), ChangeKeyring(acl_token=secret)):
        with pytest.raises(PermissionDenied):
            await agent.ask(request)


async def test_the_first_token_cannot_be_created_twice(agent):
    """The management token of the configuration counts."""
    with pytest.raises(PermissionDenied, match=r"no longer allowed \(reset index: \d+\)"):
        await agent.ask(Bootstrap())


async def test_an_explanation_names_rule_and_policy(agent, make_token):
    """A caller may explain its own token; any other token needs a permission."""
    secret = await make_token(agent, READ_A)
    questions = (Question("key", Access.READ, "a/b"), Question("key", Access.READ, "b"))
    allowed, denied = await agent.ask(Authorize(questions, acl_token=secret))

    assert allowed.reason.startswith('allowed by key_prefix "a/" { policy = "read" } of policy')
    assert denied.reason == "denied by the default policy"
    accessor = (await agent.ask(ResolveToken(acl_token=secret))).token.accessor
    with pytest.raises(PermissionDenied):
        await agent.ask(Authorize(questions, accessor))


async def test_key_permissions_do_not_allow_writing_tokens(agent, make_token):
    """The permission to write keys says nothing about tokens."""
    async with connect(agent.address) as client:
        command: Any = SetToken(Token(str(uuid4()), "x"))
        with pytest.raises(ProtocolError):
            await client.ask(Write(command, acl_token=ROOT))


@pytest.mark.parametrize(
    "acl", [AccessConfig(enabled=True, default_policy="deny", report_only=True)]
)
async def test_report_only_mode_logs_what_it_would_deny(agent, caplog):
    """Everything works as before, except for changes of tokens and policies."""
    await agent.put("a", b"1")
    assert ("a",) == await agent.keys()
    assert b"1" == (await agent.ask(Get("a", acl_token="unknown"))).value.value

    assert "Write would be denied" in caplog.text
    assert "Get would be denied: its token does not exist" in caplog.text
    with pytest.raises(PermissionDenied):
        await agent.ask(Tokens())


@pytest.mark.parametrize("acl", [AccessConfig()])
async def test_tokens_cannot_be_created_while_access_control_is_disabled(agent):
    """Such a token would control the cluster once access control is enabled."""
    for request in (Bootstrap(), Tokens(), ChangeAccess(SetToken(Token(str(uuid4()), "x")))):
        with pytest.raises(AccessDisabled):
            await agent.ask(request)
