"""Tests of routing to other data centres, with scripted servers."""

from __future__ import annotations

from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
from attrs import define, field
from trio.testing import memory_stream_pair, wait_all_tasks_blocked

from catalog import AgentConfig
from catalog._agent.wan.view import WanMember, WanView
from catalog._cluster.agent_info import MemberHealth, Role
from catalog._cluster.callers import UNRESTRICTED
from catalog._cluster.metadata import AgentMetadata, KnownAgent
from catalog._cluster.rpc.connections import NO_SERVER, Connections
from catalog._cluster.rpc.errors import ConnectionLost, Unreachable
from catalog._cluster.rpc.offers import call_of
from catalog._registry.calls import Reply
from catalog.errors import Indeterminate, NoLeader, NoPath, NoServers, Overloaded
from catalog.operator import AgentStatus, Membership, Operator, Wan

ALIVE, FAILED = MemberHealth.ALIVE, MemberHealth.FAILED
CONFIG = AgentConfig("here", datacenter="a", timeout=7.0)
READ = call_of(AgentStatus.info, (), {}, datacenter="b")
WRITE = call_of(Operator.remove_peer, ("s",), {}, datacenter="b")


@define
class Script:
    """A pool, and connections to its servers: each answers, or raises, the same for ever."""

    healths: dict[str, MemberHealth] = field(factory=lambda: {"near.b": ALIVE, "far.b": ALIVE})
    answers: dict[str, Any] = field(factory=dict)
    asked: list[str] = field(factory=list)

    def view(self, *, max_age=0.0) -> WanView:
        distances = {"near.b": 0.1, "far.b": 0.2}
        seen = [
            WanMember(name, name.partition(".")[2], (name, 1), health, distances.get(name))
            for name, health in self.healths.items()
        ]
        return WanView("a", seen)

    _random = Random(1)
    _is_closed = False
    send_to_any = Connections.send_to_any

    @property
    def network(self):
        return SimpleNamespace(connections=self)

    async def reach(self, addresses, *, in_order=False):
        errors = [self.answers.get(host) for host, _ in addresses]
        for address, error in zip(addresses, errors, strict=True):
            if not isinstance(error, Unreachable):
                return address
        if not addresses:
            raise Unreachable(NO_SERVER)
        return await self.send(addresses[0])

    async def open_stream(self, address, _purpose, _detail, *, relayed):
        return await self.send(address)

    async def send(self, address, _call=None):
        await trio.sleep(0.001)
        self.asked.append(address[0])
        answer = self.answers.get(address[0], "yes")
        if isinstance(answer, Exception):
            raise answer
        return answer


def wan_route(script) -> Wan:
    """Return the WAN route of a server in data centre a."""
    return Wan(CONFIG, script, script, script, Random(1))


async def test_the_nearest_server_is_asked_and_the_next_one_if_it_is_gone(autojump_clock):
    """The caller sees no error."""
    script = Script()
    way = wan_route(script)
    assert "yes" == await way.ask(READ)
    script.answers["near.b"] = Unreachable("gone")
    assert "yes" == await way.ask(READ)

    assert ["near.b", "far.b"] == script.asked


async def test_an_unknown_data_centre_is_an_error_at_once(autojump_clock):
    """It names those that are known."""
    begun = trio.current_time()
    with pytest.raises(NoPath, match="no data centre 'nowhere' is known, only a, b: correct"):
        await wan_route(Script()).ask(call_of(AgentStatus.info, (), {}, datacenter="nowhere"))

    assert begun == trio.current_time()


async def test_a_data_centre_whose_servers_failed_is_tried_once(autojump_clock):
    """The error says so, and includes the result of the last attempt."""
    script = Script({"near.b": FAILED, "far.b": FAILED}, {"near.b": Unreachable("it is off")})
    begun = trio.current_time()
    with pytest.raises(NoPath, match=r"all of them have failed, as seen from here.*it is off"):
        await wan_route(script).ask(WRITE)

    assert ["near.b"] == script.asked
    assert trio.current_time() - begun < 1


async def test_a_partitioned_link_is_retried_for_a_while(autojump_clock):
    """The retries continue while gossip lists the remote servers as alive."""
    script = Script(answers=dict.fromkeys(["near.b", "far.b"], Unreachable("no answer")))
    begun = trio.current_time()
    with pytest.raises(NoPath, match=r"'b' was reached: the link may be cut.*Nothing was written"):
        await wan_route(script).ask(WRITE)

    assert 7.0 <= trio.current_time() - begun < 8.0


@pytest.mark.parametrize(
    ("error", "kind"),
    [(NoLeader("no leader"), NoLeader), (ConnectionLost("no answer"), Indeterminate)],
)
async def test_remote_errors_name_the_data_centre(autojump_clock, error, kind):
    """A write with an unknown outcome is not retried."""
    script = Script(answers={"near.b": error})
    with pytest.raises(kind, match="data centre 'b': no "):
        await wan_route(script).ask(WRITE)

    assert ["near.b"] == script.asked


async def test_a_server_without_a_leader_is_the_last_to_be_asked_again(autojump_clock):
    """It may be the only one there that is cut off from the others."""
    script = Script(answers={"near.b": NoLeader("no leader")})
    way = wan_route(script)
    with pytest.raises(NoLeader):
        await way.ask(READ)

    assert "yes" == await way.ask(READ)


async def test_concurrent_failures_demote_only_the_server_that_was_asked(autojump_clock):
    """The second failure does not count against the server that replaced it."""
    way = wan_route(Script(answers={"near.b": NoLeader("no leader")}))

    async def fail():
        with pytest.raises(NoLeader):
            await way.ask(READ)

    async with trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(fail)

    assert "yes" == await way.ask(READ)


async def test_stale_reads_leave_an_isolated_server(autojump_clock):
    """They return to it if it is the only survivor."""
    stale = Reply(None, 1, known_leader=False)
    script = Script(answers={"near.b": stale})
    way = wan_route(script)
    assert [stale, "yes"] == [await way.ask(READ) for _ in range(2)]
    script.answers["far.b"] = Unreachable("gone")

    assert stale == await way.ask(READ)


async def test_agent_local_requests_are_refused(autojump_clock):
    """No request is sent."""
    script = Script()
    request = call_of(Membership.force_leave, ("s",), {}, datacenter="b")
    for way in (wan_route(script), neighbours(script, agent("s"))):
        with pytest.raises(ValueError, match="force_leave concerns one agent"):
            await way.ask(request)

    assert [] == script.asked


def agent(name, *, role=Role.SERVER, wan="10.0.0.1:8302") -> KnownAgent:
    """An agent of data centre a."""
    return KnownAgent(name, (name, 8300), ALIVE, AgentMetadata(role, "a", wan=wan))


def neighbours(script, *known) -> Wan:
    """Return the WAN route of a client agent in data centre a."""
    agents: Any = SimpleNamespace(present={datacenter.name: datacenter for datacenter in known})
    return Wan(CONFIG, agents, script, None, Random(1))


async def test_a_client_agent_asks_a_server_with_a_wan_port(autojump_clock):
    """It skips servers without a WAN port, and other client agents."""
    script = Script()
    way = neighbours(script, agent("s1", wan=""), agent("s2"), agent("c1", role=Role.CLIENT))
    for _ in range(5):
        assert "yes" == await way.ask(READ)

    assert ["s2"] * 5 == script.asked


async def test_a_client_agent_leaves_a_server_whose_wan_link_is_cut(autojump_clock):
    """Another server may still reach the data centre."""
    way = neighbours(Script(answers={"s1": NoPath("cut")}), agent("s1"), agent("s2"))
    with pytest.raises(NoPath):
        await way.ask(READ)

    assert "yes" == await way.ask(READ)


async def test_a_data_centre_without_a_wan_pool_says_so(autojump_clock):
    """It fails at once, and lists only itself as a data centre."""
    script = Script()
    way = neighbours(script, agent("s1", wan=""), agent("c1", role=Role.CLIENT, wan=""))
    with pytest.raises(NoPath, match="'a' is not federated: none of its servers has bind_wan"):
        await way.ask(READ)
    (only,) = await way.datacenters(UNRESTRICTED)

    assert [] == script.asked
    assert ("a", ["s1.a"]) == (only.name, [server.member.name for server in only.servers])


async def test_a_client_agent_that_knows_no_server_waits_for_one(autojump_clock):
    """It holds the request like any other."""
    with pytest.raises(NoServers, match="no server is known"):
        await neighbours(Script()).ask(READ)


def test_a_call_is_not_passed_on_to_a_third_data_centre():
    """The WAN port also refuses calls that concern a single agent."""
    way = wan_route(Script())
    way.check_arrival(call_of(AgentStatus.info, (), {}, datacenter="a"))
    for call in (READ, call_of(Membership.force_leave, ("s",), {}, datacenter="a")):
        with pytest.raises(ValueError, match="not forward"):
            way.check_arrival(call)


async def test_a_client_that_dials_again_gets_another_server(autojump_clock):
    """The first one may be cut off from its leader."""
    script = Script()
    way = wan_route(script)
    for _ in range(2):
        await way.open_stream("b")

    assert {"near.b", "far.b"} == set(script.asked)


async def test_tunnels_are_limited_and_end_with_their_clients(autojump_clock, nursery, monkeypatch):
    """Bytes pass in both directions."""
    monkeypatch.setattr("catalog._agent.wan.route.TUNNELS_MAX", 1)
    (client, near), (far, server) = memory_stream_pair(), memory_stream_pair()
    way = wan_route(Script({"near.b": ALIVE}, {"near.b": far}))

    async def accept():
        return near

    tunnel = partial(way.tunnel, "b", accept, for_program=True)
    nursery.start_soon(tunnel)
    for source, target in ((client, server), (server, client)):
        await source.send_all(b"bytes")
        assert b"bytes" == await target.receive_some()
    with pytest.raises(Overloaded, match="1 clients of other data centres"):
        await tunnel()

    await client.aclose()
    assert b"" == await server.receive_some()
    await wait_all_tasks_blocked()
    await tunnel()


async def test_an_agent_evicts_the_tunnel_of_a_client(autojump_clock, nursery, monkeypatch):
    """Only if all tunnels are in use. An agent's own tunnel is never taken."""
    monkeypatch.setattr("catalog._agent.wan.route.TUNNELS_MAX", 1)
    script = Script({"near.b": ALIVE})
    way = wan_route(script)

    async def open_tunnel(*, for_program):
        (client, near), (script.answers["near.b"], server) = (memory_stream_pair() for _ in "ab")
        nursery.start_soon(
            partial(way.tunnel, "b", AsyncMock(return_value=near), for_program=for_program)
        )
        await client.send_all(b"bytes")
        assert b"bytes" == await server.receive_some()
        return client

    program = await open_tunnel(for_program=True)
    await open_tunnel(for_program=False)

    assert b"" == await program.receive_some()
    with pytest.raises(Overloaded):
        await way.tunnel("b", AsyncMock(), for_program=False)
