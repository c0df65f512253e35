"""Access control of custom features: what declares nothing is closed."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from uuid import uuid4

import pytest
import trio
from attrs import evolve, frozen

from catalog import (
    AccessConfig,
    AgentConfig,
    Command,
    ConfigError,
    Feature,
    Indeterminate,
    PermissionDenied,
    Query,
    Refused,
    Store,
    Table,
    Transaction,
    open_node,
)
from catalog.extend import READ, WRITE, Answerer, Need, Part, Request, answers, request, request_for
from catalog.features.acl import ACL, ChangeAccess, Policy, SetPolicy, SetToken, Token
from catalog.features.services.queries import Nodes
from catalog.store.write import Write
from catalog.testing import open_cluster
from quorum.machine.session_requests import command_request

ROOT = "root"
DENY = AccessConfig(enabled=True, default_policy="deny", initial_management=ROOT)


@frozen
class Note:
    name: str
    team: str = ""


NOTES = Table("notes", Note, "name", visible=lambda note: Need("notes", READ, note.team))


@frozen
class Add(Command[None]):
    note: Note

    def apply(self, db: Store) -> None:
        db[NOTES].put(self.note)


@frozen
class AddForTeam(Command[None]):
    note: Note

    def needs(self, _db: Store) -> Iterable[Need]:
        return [Need("notes", WRITE, self.note.team)]

    def apply(self, db: Store) -> None:
        db[NOTES].put(self.note)


@frozen
class Names(Query[tuple[str, ...]]):
    def run(self, db: Store) -> tuple[str, ...]:
        return tuple(note.name for note in db[NOTES].all())


@frozen
class Exists(Query[bool]):
    name: str = "a"

    def run(self, db: Store) -> bool:
        return db[NOTES].get(self.name) is not None


@request(Answerer.AGENT)
@frozen
class AskAgent(Request[bool]):
    pass


@request()
@frozen
class AskServer(Request[bool]):
    pass


class AgentPart(Part):
    @answers(AskAgent)
    async def answer(self, _request: AskAgent) -> bool:
        return True


class ServerPart(Part):
    @answers(AskServer)
    async def answer(self, _request: AskServer) -> bool:
        return True


FEATURE = Feature(
    "notes",
    [NOTES],
    [Add, AddForTeam],
    [Names, Exists],
    requests=[AskAgent, AskServer],
    on_agent=[lambda _node: AgentPart()],
    on_server=[lambda _server: ServerPart()],
)

protected = partial(open_cluster, ACL, FEATURE, servers=1, configure=partial(evolve, acl=DENY))


async def grant(node, rules, policy_id=None):
    """Store a policy with rules about features; return the registry for a new token with it."""
    text = json.dumps({"feature": {name: {"policy": one} for name, one in rules.items()}})
    policy_id = policy_id or str(uuid4())
    token = Token(str(uuid4()), str(uuid4()), policies=[policy_id])
    for command in (SetPolicy(Policy(policy_id, f"p-{policy_id}", text)), SetToken(token)):
        assert (await node.ask(ChangeAccess(command, acl_token=ROOT))).ok
    return node.with_token(token.secret)


async def permitted(registry) -> set[str]:
    """Send everything that the feature declares; return the names of what is not denied."""
    commands, requests = (Add, AddForTeam), (*FEATURE.queries, *FEATURE.requests)
    calls = {kind.__name__: partial(registry.ask, kind()) for kind in requests}
    calls |= {kind.__name__: partial(registry.do, kind(Note("a"))) for kind in commands}
    found = set()
    for name, call in calls.items():
        with suppress(PermissionDenied):
            await call()
            found.add(name)
    return found


@pytest.mark.parametrize("name", ["s1", "c1"])
async def test_what_declares_nothing_needs_the_permission_of_its_feature(autojump_clock, name):
    """This holds on a node that has no other feature, and also for plain requests."""
    async with protected() as cluster:
        node = cluster.nodes[name]
        everything = await permitted(node.with_token(ROOT))

        assert len(everything) == 6
        assert await permitted(node) == set()
        assert await permitted(await grant(node, {"other": "write", "note": "write"})) == set()
        assert await permitted(await grant(node, {"notes": "read"})) == {"Names", "Exists"}
        assert await permitted(await grant(node, {"notes": "write"})) == everything


async def test_a_denial_names_the_feature(autojump_clock):
    """An operator learns which rule is missing."""
    async with protected() as cluster:
        with pytest.raises(PermissionDenied, match="'feature:write' on \"notes\""):
            await cluster.nodes["c1"].do(Add(Note("a")))


async def test_a_command_can_need_one_name_only(autojump_clock):
    """A transaction with one denied step changes nothing."""
    async with protected() as cluster:
        node = cluster.nodes["c1"]
        red = await grant(node, {"notes/red": "write"})

        await red.do(AddForTeam(Note("a", "red")))
        with pytest.raises(PermissionDenied):
            await red.do(AddForTeam(Note("b", "blue")))
        with pytest.raises(Refused, match="Permission denied"):
            await red.do(Transaction([AddForTeam(Note("c", "red")), Add(Note("d", "red"))]))

        assert await node.with_token(ROOT).read(Names()) == ("a",)


async def test_a_query_sees_only_visible_rows(autojump_clock):
    """So nothing that it derives from the rows reveals a hidden one."""
    async with protected() as cluster:
        node = cluster.nodes["c1"]
        for note in (Note("a", "red"), Note("b", "blue")):
            await node.with_token(ROOT).do(Add(note))
        reader = await grant(node, {"notes": "read", "notes/blue": "deny"})

        reply = await reader.ask(Names())

        assert (reply.value, reply.filtered) == (("a",), True)
        assert not await reader.read(Exists("b"))


async def test_a_subscription_needs_the_feature_and_gets_only_visible_rows(autojump_clock):
    """The rule for single rows does not replace the permission of the feature."""
    async with protected() as cluster:
        node = cluster.nodes["c1"]
        root = node.with_token(ROOT)
        for note in (Note("a", "red"), Note("b", "blue")):
            await root.do(Add(note))
        with pytest.raises(PermissionDenied):
            await anext(aiter((await grant(node, {"notes/red": "read"})).subscribe(NOTES)))
        reader = await grant(node, {"notes": "read", "notes/blue": "deny"})

        async with reader.subscribe(NOTES) as notes:
            assert await anext(notes) == (Note("a", "red"),)
            for note in (Note("c", "blue"), Note("d", "red")):
                await root.do(Add(note))
            assert (await anext(notes)).row == Note("d", "red")


def test_a_query_does_not_inherit_the_openness_of_another():
    """Anybody may send `Nodes`, because its result is filtered; a subclass returns other things."""

    @frozen
    class Derived(Nodes):
        def run(self, db: Store):
            return db[NOTES].all()

    server = SimpleNamespace(db=None)

    assert [needs for _, needs in Nodes().parts(server)] == [()]
    assert [needs for _, needs in Derived().parts(server)] == [(Need("feature", READ),)]


async def test_report_only_mode_never_masks_a_permission_for_tokens(autojump_clock):
    """The first missing permission is only reported, and the second one is still enforced."""

    @frozen
    class Reveal(Query[None]):
        def needs(self, _db: Store) -> Iterable[Need]:
            return Need("feature", READ), Need("acl", WRITE)

    settings = partial(evolve, acl=evolve(DENY, report_only=True))
    feature = Feature("secrets", queries=[Reveal])
    async with open_cluster(ACL, feature, servers=1, configure=settings) as cluster:
        with pytest.raises(PermissionDenied, match="acl:write"):
            await cluster.nodes["c1"].read(Reveal())


async def test_a_waiting_query_is_filtered_by_the_later_permissions(autojump_clock):
    """The policy changes while the query waits."""
    async with protected() as cluster, trio.open_nursery() as nursery:
        node, policy = cluster.nodes["c1"], str(uuid4())
        await node.with_token(ROOT).do(Add(Note("a", "red")))
        reader = await grant(node, {"notes": "read"}, policy)
        index = (await reader.ask(Names())).index

        async def revoke_and_add() -> None:
            await trio.sleep(1)
            await grant(node, {"notes": "read", "notes/blue": "deny"}, policy)
            await node.with_token(ROOT).do(Add(Note("b", "blue")))

        nursery.start_soon(revoke_and_add)
        assert await reader.read(request_for(Names(), after=index)) == ("a",)


async def test_a_transaction_that_loses_its_answer_and_its_permission_is_in_doubt(autojump_clock):
    """The denial of the repetition says nothing about the first attempt."""
    async with protected() as cluster:
        node, policy = cluster.nodes["c1"], str(uuid4())
        writer = await grant(node, {"notes": "write"}, policy)
        await writer.do(AddForTeam(Note("a")))
        raft = (await cluster.leader()).raft
        propose = raft.propose

        async def propose_and_revoke(command: bytes) -> None:
            raft.propose = propose  # type: ignore[method-assign]
            await propose(command)
            await grant(node, {"notes": "read"}, policy)
            raise Indeterminate("the answer is lost")

        raft.propose = propose_and_revoke  # type: ignore[method-assign]
        with pytest.raises(Indeterminate, match="may have happened"):
            await writer.do(Transaction([AddForTeam(Note("b"))]))
        assert ("a", "b") == await node.with_token(ROOT).read(Names())


@pytest.mark.long
async def test_a_new_leader_decides_by_the_whole_log(autojump_clock):
    """After a restart it leads before it has applied its log, so rows seem not to exist."""

    @frozen
    class Delete(Command[None]):
        def needs(self, db: Store) -> Iterable[Need]:
            return [Need("notes", WRITE, note.team) for note in db[NOTES].all()]

        def apply(self, db: Store) -> None:
            db[NOTES].delete("a")

    denied = []

    async def intrude(node) -> None:
        if not started.is_set():
            return
        while node.raft is None or not node.raft.is_leader:  # noqa: ASYNC110 - there is no event
            await trio.sleep(0.0005)
        # `do` would first open a session, and so let the leader apply its log.
        in_an_open_session = Write(Delete(), envelope=command_request(1, 1, 1, b""))
        with pytest.raises(PermissionDenied):
            await node.ask(in_an_open_session)
        with pytest.raises(PermissionDenied):
            await node.do(Delete())
        denied.append(node.name)

    started, feature = trio.Event(), Feature("notes", [NOTES], [Add, Delete])
    settings = partial(evolve, acl=DENY)
    async with open_cluster(
        ACL, feature, clients=0, configure=settings, application=intrude
    ) as cluster:
        leader = (await cluster.leader()).name
        followers = sorted(cluster.nodes.keys() - {leader})
        await cluster.nodes[leader].with_token(ROOT).do(Add(Note("a", "red")))
        started.set()
        for name in (leader, *followers):
            await cluster.crash(name)
        # Only the leader knows that the entry is committed, and would apply it at its start.
        for name in followers:
            cluster.start_soon(name)
        await cluster.leader()
        await cluster.start(leader)
        await cluster.settle()
        await trio.sleep(1)

    assert denied


async def test_a_node_without_the_feature_refuses_to_start():
    """It would check nothing, although its settings say so."""
    config = AgentConfig("s1", server=True, bootstrap_expect=1, bind="127.0.0.1:0", acl=DENY)

    with pytest.raises(ConfigError, match=r"catalog\.features\.acl\.ACL"):
        async with open_node(config, FEATURE):
            pass
