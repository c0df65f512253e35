"""Access control of a custom registry: what declares nothing is closed."""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial
from operator import attrgetter
from uuid import uuid4

import pytest
import trio
from attrs import Factory, define, evolve, frozen

import quorum
from catalog import AccessConfig, Denied
from catalog._calls.read_options import ReadOptions
from catalog._cluster.callers import MANAGE, READ, WRITE, Caller, Need, needs
from catalog._cluster.rpc.offers import offered
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Policy, Token
from catalog._registry.base import BaseRegistry
from catalog._registry.calls import Reply, reply
from catalog._registry.indexes import index_of, note_change
from catalog.testing import open_cluster
from quorum.batteries import Table

ROOT = "root"
DENY = AccessConfig(enabled=True, default_policy="deny", initial_management=ROOT)


@frozen
class Note:
    name: str
    team: str = ""

    def visible_to(self, caller: Caller) -> Note | None:
        return self if caller.may_read("notes", self.team) else None


@define
class Notes(BaseRegistry):
    rows: Table[str, Note] = Factory(Table)

    @quorum.command
    def add(self, note: Note) -> None:
        self.rows.put(note.name, note)
        note_change("notes")

    @needs(lambda _self, note: Need("notes", WRITE, note.team))
    @quorum.command
    def add_for_team(self, note: Note) -> None:
        self.add(note)

    @needs(lambda self: [Need("notes", WRITE, note.team) for note in self.rows.scan().values()])
    @quorum.command
    def delete(self) -> None:
        self.rows.pop("a")

    @needs()
    def in_one_row(self) -> Reply[list[Note]]:
        return reply(Table({1: list(self.rows.values())})[1], index_of("notes"))

    def exists(self) -> bool:
        return "a" in self.rows

    @needs(Need("notes", READ))
    def all(self) -> Reply[tuple[Note, ...]]:
        return reply(tuple(self.rows.scan().values()), index_of("notes"))

    @needs(Need("notes", READ), MANAGE)
    def reveal(self) -> None:
        pass


class AgentPart:
    @offered()
    async def ask(self, _caller: Caller) -> bool:
        return True


def protected(acl=DENY, servers=1, **options):
    return open_cluster(Notes, servers=servers, configure=partial(evolve, acl=acl), **options)


async def grant(agent, rules, policy_id=None):
    """Store a policy with rules about features; return the registry for a new token with it."""
    text = json.dumps({"feature": {name: {"policy": access} for name, access in rules.items()}})
    policy_id = policy_id or str(uuid4())
    token = Token(str(uuid4()), str(uuid4()), policies=[policy_id])
    await agent.with_token(ROOT).do(Tokens.set_policy, Policy(policy_id, f"p-{policy_id}", text))
    await agent.with_token(ROOT).do(Tokens.set_token, token)
    return agent.with_token(token.secret)


async def permitted(registry) -> set[str]:
    """Call the methods of `Notes` and of `AgentPart`; return the names of those not denied."""
    calls = [partial(registry.do, method, Note("a")) for method in (Notes.add, Notes.add_for_team)]
    calls += [partial(registry.read, method) for method in (Notes.exists, Notes.all)]
    found = set()
    for call in (*calls, partial(registry.call, AgentPart.ask)):
        with suppress(Denied):
            await call()
            found.add(call.args[0].__name__)
    return found


@pytest.mark.long
@pytest.mark.parametrize("name", ["s1", "c1"])
async def test_a_method_without_declared_permissions_needs_its_feature_permission(
    autojump_clock, name
):
    """A management token is required, both for the class and for the methods of an agent."""
    async with protected() as cluster:
        agent = cluster.nodes[name]
        agent.node.offers.add(AgentPart())

        assert len(await permitted(agent.with_token(ROOT))) == 5
        assert await permitted(agent) == set()
        assert await permitted(await grant(agent, {"other": "write", "note": "write"})) == set()
        assert await permitted(await grant(agent, {"notes": "read"})) == {"all"}
        assert await permitted(await grant(agent, {"notes": "write"})) == {"all", "add_for_team"}


async def test_a_denial_names_the_feature(autojump_clock):
    """An operator learns which rule is missing."""
    async with protected() as cluster:
        with pytest.raises(Denied, match="'notes:write' on \"red\""):
            await cluster.nodes["c1"].do(Notes.add_for_team, Note("a", "red"))


async def test_a_command_can_need_one_name_only(autojump_clock):
    """A rule for one name opens no other."""
    async with protected() as cluster:
        agent = cluster.nodes["c1"]
        red = await grant(agent, {"notes/red": "write"})

        await red.do(Notes.add_for_team, Note("a", "red"))
        with pytest.raises(Denied):
            await red.do(Notes.add_for_team, Note("b", "blue"))

        assert (await agent.with_token(ROOT).read(Notes.all)).value == (Note("a", "red"),)


async def test_a_query_sees_only_visible_rows(autojump_clock):
    """Its reply says that there are more."""
    async with protected() as cluster:
        agent = cluster.nodes["c1"]
        for note in (Note("a", "red"), Note("b", "blue")):
            await agent.with_token(ROOT).do(Notes.add, note)
        reader = await grant(agent, {"notes": "read", "notes/blue": "deny"})

        found = await reader.read(Notes.all)

        assert (found.value, found.filtered) == ((Note("a", "red"),), True)


async def test_a_subscription_needs_the_feature_and_gets_only_visible_rows(autojump_clock):
    """The rule for single rows does not replace the permission of the query."""
    async with protected() as cluster:
        agent = cluster.nodes["c1"]
        root = agent.with_token(ROOT)
        for note in (Note("a", "red"), Note("b", "blue")):
            await root.do(Notes.add, note)
        with pytest.raises(Denied):
            await anext((await grant(agent, {"notes/red": "read"})).watch(Notes.all))
        notes = (await grant(agent, {"notes": "read", "notes/blue": "deny"})).watch(Notes.all)

        assert (await anext(notes)).value == (Note("a", "red"),)
        for note in (Note("c", "blue"), Note("d", "red")):
            await root.do(Notes.add, note)
        assert (await anext(notes)).value == (Note("a", "red"), Note("d", "red"))


async def test_a_query_does_not_inherit_public_access_from_another(autojump_clock):
    """An override may return other things. Naming the method of the base class does not help."""

    @define
    class Derived(Notes):
        def all(self) -> Reply[tuple[Note, ...]]:
            return Reply(tuple(self.rows.scan().values()), 1)

    async with open_cluster(Derived, servers=1, configure=partial(evolve, acl=DENY)) as cluster:
        for agent in cluster.nodes.values():
            with pytest.raises(Denied, match="acl:write"):
                await (await grant(agent, {"notes": "read"})).read(Notes.all)


@pytest.mark.long
async def test_report_only_mode_never_masks_a_permission_for_tokens(autojump_clock):
    """The first missing permission is only reported, and the second one is still enforced."""
    async with protected(evolve(DENY, report_only=True)) as cluster:
        with pytest.raises(Denied, match="acl:write"):
            await cluster.nodes["c1"].read(Notes.reveal)


async def test_a_waiting_query_is_filtered_by_the_later_permissions(autojump_clock):
    """The policy changes while the query waits."""
    async with protected() as cluster, trio.open_nursery() as nursery:
        agent, policy = cluster.nodes["c1"], str(uuid4())
        await agent.with_token(ROOT).do(Notes.add, Note("a", "red"))
        reader = await grant(agent, {"notes": "read"}, policy)
        index = (await reader.read(Notes.all)).index

        async def revoke_and_add() -> None:
            await trio.sleep(1)
            await grant(agent, {"notes": "read", "notes/blue": "deny"}, policy)
            await agent.with_token(ROOT).do(Notes.add, Note("b", "blue"))

        nursery.start_soon(revoke_and_add)
        assert (await reader.query(ReadOptions(after=index), Notes.all)).value == (
            Note("a", "red"),
        )


@pytest.mark.long
@pytest.mark.parametrize("stays_local", [False, True])
@pytest.mark.usefixtures("without_offers")
async def test_a_new_leader_decides_by_the_whole_log(autojump_clock, monkeypatch, stays_local):
    """After a restart it leads before it has applied its log, so rows seem not to exist."""
    if stays_local:  # as when gossip has not yet found another server to ask
        monkeypatch.setattr("catalog._agent.home_route.HomeRoute._is_behind", lambda _: False)
    denied = []

    async def intrude(agent) -> None:
        if not started.is_set():
            return
        with pytest.raises(Denied, match="notes:write"):
            await agent.do(Notes.delete)
        denied.append(agent)

    started = trio.Event()
    async with protected(servers=3, clients=0, application=intrude) as cluster:
        leader = (await cluster.leader()).node.name
        followers = sorted(cluster.nodes.keys() - {leader})
        await cluster.nodes[leader].with_token(ROOT).do(Notes.add, Note("a", "red"))
        started.set()
        for name in (leader, *followers):
            await cluster.crash(name)
        # Only the leader knows that the entry is committed, and would apply it at its start.
        for name in followers:
            cluster.start_soon(name)
        await cluster.leader()
        await cluster.start(leader)
        await trio.sleep(1)

    assert denied


async def test_report_only_mode_carries_out_methods_that_declare_nothing(autojump_clock, caplog):
    """A registry without any `needs` must survive the first step of enabling access control."""
    async with protected(evolve(DENY, report_only=True)) as cluster:
        agent = cluster.nodes["c1"]
        agent.node.offers.add(AgentPart())

        assert len(await permitted(agent)) == 5
        assert "Notes.add would be denied" in caplog.text
        assert "a method without @needs" in caplog.text


async def test_report_only_mode_protects_tables_and_built_in_methods(autojump_clock):
    """They declare nothing either, but some of them return the secrets of tokens."""
    async with protected(evolve(DENY, report_only=True)) as cluster:
        await cluster.nodes["s1"].read(Notes.exists)  # waits until access control is on
        unauthorized = cluster.nodes["s1"].node.server.replica.with_token("")
        tokens = unauthorized.part(attrgetter("tokens"))
        for part, query in (
            (tokens.part(attrgetter("token_rows")), Table.scan),
            (unauthorized.part(attrgetter("rows")), Table.scan),
            (unauthorized, BaseRegistry.check_operator),
        ):
            with pytest.raises(Denied, match="lacks permission 'acl:write'"):
                await part.read(query)


@pytest.mark.long
async def test_the_read_only_list_of_a_row_is_filtered_too(autojump_clock):
    """It is a subclass of `list`, and must not bypass `visible_to`."""
    async with protected() as cluster:
        agent = cluster.nodes["s1"]
        await agent.with_token(ROOT).do(Notes.add, Note("a", "secret"))
        assert [] == (await agent.read(Notes.in_one_row)).value
        assert [Note("a", "secret")] == (await agent.with_token(ROOT).read(Notes.in_one_row)).value
