"""Concurrent writes of a server's callers share one request, and each keeps its own outcome."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import asynccontextmanager
from typing import Any
from uuid import uuid4

import pytest
import trio
import trio.testing
from attrs import evolve, frozen

from catalog import (
    AccessConfig,
    Command,
    Feature,
    Indeterminate,
    PermissionDenied,
    ProtocolError,
    Refuse,
    Refused,
    Store,
    Table,
)
from catalog.extend import READ, WRITE, Need
from catalog.features.acl import ACL, ChangeAccess, Policy, SetPolicy, SetToken, Token
from catalog.rpc.codec import Encoded
from catalog.registry.transactions import Batch, Transaction
from catalog.store.write import OPEN_SESSION, Write
from catalog.store.write_groups import (
    GROUP_SECONDS_MAX,
    GROUP_WRITES_MAX,
    WriteGroups,
    Writes,
)
from catalog.testing import open_cluster
from quorum.machine.session_requests import command_request

ENVELOPE = command_request(1, 1, 1, b"")
NAMES = [f"n{number}" for number in range(8)]


@frozen
class Counter:
    name: str
    count: int

    def visible_to(self, caller):
        return self if caller.may_see(Need("counters", READ, "results")) else None


COUNTERS = Table("counters", Counter, "name")


@frozen
class Count(Command[Counter]):
    name: str

    def needs(self, _db: Store) -> Iterable[Need]:
        return [Need("counters", WRITE, self.name)]

    def apply(self, db: Store) -> Counter:
        if self.name == "refused":
            raise Refuse("not this one")
        before = db[COUNTERS].get(self.name)
        db[COUNTERS].put(after := Counter(self.name, before.count + 1 if before else 1))
        return after


@frozen
class Unlisted(Command[None]):
    def apply(self, db: Store) -> None:
        raise AssertionError(db)


FEATURE = Feature("counters", [COUNTERS], [Count])


@pytest.fixture
def groups(monkeypatch):
    """The sizes of the groups that were sent."""
    sizes, ask = [], WriteGroups._ask

    async def noting(self, writes):
        sizes.append(len(writes.entries))
        return await ask(self, writes)

    monkeypatch.setattr(WriteGroups, "_ask", noting)
    return sizes


@asynccontextmanager
async def server(role, *features, **settings):
    """Yield a cluster, and its leader or a follower, whose session is open."""
    options: dict[str, Any] = {"clients": 0, "configure": lambda config: evolve(config, **settings)}
    async with open_cluster(FEATURE, *features, **options) as cluster:
        leader = (await cluster.leader()).name
        node = next(
            one for one in cluster.nodes.values() if (one.name == leader) == (role == "leader")
        )
        await node.ask(Write(Count("first"), acl_token="root"))
        yield cluster, node


async def together(node, writes):
    """Return the outcomes or errors of these writes, which begin while another one is under way."""
    outcomes: list[Any] = [None] * len(writes)

    async def write(position):
        try:
            outcomes[position] = await node.ask(writes[position])
        except (Refused, PermissionDenied, ProtocolError) as error:
            outcomes[position] = error

    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.ask, Write(Count("first"), acl_token=writes[0].acl_token))
        await trio.testing.wait_all_tasks_blocked()
        for position in range(len(writes)):
            nursery.start_soon(write, position)
    return outcomes


def counts(node):
    return {one.name: one.count for one in node.server.db[COUNTERS].all() if one.name != "first"}


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_each_write_of_a_group_has_its_own_index_and_result(autojump_clock, groups, role):
    """A refusal concerns only its own command."""
    async with server(role) as (_, node):
        outcomes = await together(node, [Write(Count(name)) for name in [*NAMES, "refused"]])

    assert groups == [9]
    assert [one.value for one in outcomes] == [*(Counter(name, 1) for name in NAMES), None]
    assert outcomes[-1].detail == "not this one"
    assert len({one.index for one in outcomes}) == 9


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_an_unknown_command_harms_no_other_write_of_its_group(autojump_clock, role):
    """The leader refuses the group, and the writes continue alone."""
    async with server(role) as (_, node):
        unknown, *others = await together(node, [Write(Unlisted()), *map(Write, map(Count, NAMES))])

    assert isinstance(unknown, Refused)
    assert [one.value.count for one in others] == [1] * 8


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_access_control_decides_about_each_write_of_a_group(
    autojump_clock, groups, role, tmp_path
):
    """It decides once, hides results, and never lends one caller the token of another."""
    audit = tmp_path / "audit.log"
    acl = AccessConfig(
        enabled=True, default_policy="deny", initial_management="root", audit_log=audit
    )
    rules = {f"counters/{name}": {"policy": "write"} for name in ("first", "a", "b")}
    policy = Policy(str(uuid4()), "some", json.dumps({"feature": rules}))
    token = Token(str(uuid4()), str(uuid4()), policies=[policy.id])
    async with server(role, ACL, acl=acl) as (cluster, node):
        for command in (SetPolicy(policy), SetToken(token)):
            await node.ask(ChangeAccess(command, acl_token="root"))
        mixed = [Count("b"), Count("denied")]
        commands: list[Any] = [Count("a"), Count("denied"), Batch(mixed), Transaction(mixed)]
        writes = [Write(command, acl_token=token.secret) for command in commands]
        writes += [Write(Count("c"), acl_token="root"), Write(Count("denied"))]

        allowed, denied, batch, transaction, of_root, anonymous = await together(node, writes)

        await cluster.settle()
        assert counts(node) == {"a": 1, "b": 1, "c": 1}
    assert groups == [3]
    assert (allowed.ok, allowed.value, of_root.value) == (True, None, Counter("c", 1))
    assert isinstance(denied, PermissionDenied)
    assert isinstance(anonymous, PermissionDenied)
    assert [part.ok for part in batch.parts] == [True, False]
    assert (transaction.ok, [part.ok for part in transaction.parts]) == (False, [True, False])
    assert audit.read_text().count('"decision": "denied"') == 4


async def test_the_writes_of_a_group_whose_answer_is_lost_are_applied_once(
    autojump_clock, monkeypatch
):
    """Each is repeated alone in the session, which has kept its result."""

    def lose(*_):
        raise Indeterminate("the answer was lost")

    monkeypatch.setattr(Writes, "encode_result", lose)
    async with server("follower") as (cluster, node):
        outcomes = await together(node, [Write(Count(name)) for name in NAMES])

        await cluster.settle()
        assert counts(node) == dict.fromkeys(NAMES, 1)
    assert [one.value for one in outcomes] == [Counter(name, 1) for name in NAMES]


class SlowLeader:
    """Records the names in each request, and answers it after a second."""

    def __init__(self, nursery):
        self.requests, self.outcomes, self.scopes = [], {}, {}
        self._groups = WriteGroups(self._answer, self._answer)
        self._nursery = nursery

    async def _answer(self, request):
        entries = request.entries if isinstance(request, Writes) else [request.entry]
        names = [entry.value.name for entry in entries]
        self.requests.append(names)
        await trio.sleep(1)
        return names if isinstance(request, Writes) else names[0]

    async def begin(self, names):
        for name in names:
            await self._nursery.start(self._write, name)

    async def _write(self, name, task_status):
        with trio.CancelScope() as self.scopes[name]:
            task_status.started()
            try:
                self.outcomes[name] = await self._groups.send(Write(Count(name)), ENVELOPE)
            except Indeterminate:
                self.outcomes[name] = "in doubt"


@pytest.mark.parametrize("cancelled", "bcd")
async def test_a_cancelled_write_that_was_not_sent_is_never_sent(autojump_clock, cancelled):
    """The other writes are not harmed, even if the task that would send the group is cancelled."""
    async with trio.open_nursery() as nursery:
        leader = SlowLeader(nursery)
        await leader.begin("abcd")
        leader.scopes[cancelled].cancel()

    others = sorted({*"abcd"} - {cancelled})
    assert sorted(name for names in leader.requests for name in names) == others
    assert leader.outcomes == {name: name for name in others}


async def test_a_group_is_in_doubt_if_its_sender_is_cancelled_under_way(autojump_clock):
    """The leader may have appended the writes, so the session must repeat them."""
    async with trio.open_nursery() as nursery:
        leader = SlowLeader(nursery)
        await leader.begin("abc")
        await trio.sleep(0.5)
        leader.scopes["b"].cancel()

    assert leader.outcomes == {"a": "a", "c": "in doubt"}


async def test_a_slow_write_delays_the_next_groups_only_briefly(autojump_clock):
    """A write without company leaves at once, and a full group takes no further writes."""
    async with trio.open_nursery() as nursery:
        leader = SlowLeader(nursery)
        await leader.begin(map(str, range(GROUP_WRITES_MAX + 3)))
        assert leader.requests == [["0"]]

        await trio.sleep(2 * GROUP_SECONDS_MAX)
        assert sorted(map(len, leader.requests)) == [1, 2, GROUP_WRITES_MAX]


@pytest.mark.parametrize("envelopes", [(), (b"",), (OPEN_SESSION,), (ENVELOPE + b"more",)])
def test_a_group_has_nothing_but_commands_in_a_session(envelopes):
    """Further bytes in an envelope would enter the log without any check."""
    with pytest.raises(ValueError, match="envelope"):
        Writes((Encoded(b""),), envelopes)
