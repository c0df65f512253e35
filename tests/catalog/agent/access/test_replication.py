"""A secondary data centre copies only the tokens that differ from the primary's."""

from __future__ import annotations

from uuid import uuid4

import pytest
import trio
from attrs import evolve, fields_dict

import rumor
from catalog import Registry
from catalog._agent.access.buckets import Comparer
from catalog._cluster.rpc import codec
from catalog._cluster.validation import evolve_unchecked
from catalog.parts import AccessRole, Policy, Token, Tokens
from tests.catalog.agent.access.conftest import QUICK, ROOT

TOKENS = 300
ID = str(uuid4())


def new_token(**settings) -> Token:
    return Token(str(uuid4()), str(uuid4()), **settings)


@pytest.fixture
def sent(monkeypatch) -> list[bytes]:
    """The encoded results of all calls between agents that concern token replication."""
    bodies, encode = [], codec.encode_result

    def record(offer, result):
        body = encode(offer, result)
        if offer.name.startswith("AccessServer."):
            bodies.append(body)
        return body

    monkeypatch.setattr(codec, "encode_result", record)
    return bodies


async def test_no_change_or_restart_makes_a_secondary_copy_all_tokens(
    agents, acl, eventually, sent
):
    """With 20,000 tokens, each such copy blocked both data centres for an election timeout."""
    acl = evolve(acl, primary_datacenter="dc1")
    wan = {"bind_wan": "127.0.0.1:0", "gossip_wan": rumor.Config.local(), "bootstrap_expect": 1}
    home = await agents.start_server("s1", acl=acl, raft=QUICK, **wan)
    wan |= {"datacenter": "dc2", "retry_join_wan": [home.address_wan]}
    await home.wait_leader()
    root, tokens = home.with_token(ROOT), [new_token() for _ in range(TOKENS)]
    await root.do(Tokens.set_token, new_token(local=True))
    async with trio.open_nursery() as nursery:
        for token in tokens:
            nursery.start_soon(root.do, Tokens.set_token, token)

    async def is_copied() -> bool:
        original = await home.node.server.servers.read(Tokens.export)
        copy = away.node.server and await away.node.server.servers.read(Tokens.export, local=True)
        return bool(copy) and copy.value == original.value

    away = await agents.start_server("s2", acl=acl, raft=QUICK, **wan)
    await eventually(is_copied)
    full_copy, added = max(map(len, sent)), new_token()
    await root.do(Tokens.set_token, added)
    await eventually(is_copied)  # by now it has recorded which cluster it follows
    sent.clear()

    for command, argument in (
        (Tokens.set_token, new_token()),
        (Tokens.set_policy, Policy(ID, "shop")),
        (Tokens.set_role, AccessRole(ID, "shop", policies=[ID])),
        (Tokens.set_token, evolve(added, roles=[ID])),
        (Tokens.delete_token, added.accessor),
        (Tokens.delete_policy, ID),
    ):
        await root.do(command, argument)
        await eventually(is_copied)
    await agents.crash("s2")
    await root.do(Tokens.delete_token, tokens[0].accessor)
    away = await agents.start_server("s2", acl=acl, raft=QUICK, **wan)
    await eventually(is_copied)

    assert sum(map(len, sent)) < full_copy / 4
    assert not any(token.secret.encode() in b"".join(sent) for token in (added, *tokens))


@pytest.mark.parametrize(
    ("table", "row"),
    [
        ("token_rows", Token(ID, "secret")),
        ("policy_rows", Policy(ID, "shop")),
        ("role_rows", AccessRole(ID, "shop")),
    ],
    ids=["token", "policy", "role"],
)
def test_a_digest_covers_every_field_but_the_secret(table, row):
    """The indexes are not enough, because a recovered primary reuses those that it has lost."""
    comparer = Comparer()

    def digests_with(**changes):
        registry = Registry()
        getattr(registry.tokens, table).put(ID, evolve_unchecked(row, **changes))
        return comparer.digests(registry)

    for name in fields_dict(type(row)):
        assert (digests_with() == digests_with(**{name: "other"})) == (name == "secret")
