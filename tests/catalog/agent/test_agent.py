"""One agent: a server by itself, its settings, its directory, its services and keys."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest
import trio

from catalog import (
    AgentConfig,
    AgentFailed,
    ChangeKind,
    Consistency,
    NoServers,
    NotRegistered,
    Refused,
    Service,
    StartError,
    Status,
    TtlCheck,
    View,
    connect,
    open_catalog,
)
from catalog._agent.reconcile import SERVERS
from catalog._cluster.data_directory import DataDirectory
from quorum.lowlevel import Members, MemoryStorage
from tests.catalog.blocking_queries import wait_change

DEV = AgentConfig.dev(bind="127.0.0.1:0")


def contents(directory: Path) -> list[tuple[Path, bytes]]:
    """Return all files with what is in them."""
    return sorted((path, path.read_bytes()) for path in directory.rglob("*") if path.is_file())


async def test_a_ttl_service_is_healthy_after_a_heartbeat_and_not_after_its_ttl(eventually):
    """A TTL check passes with the heartbeat, and turns critical by itself."""
    async with open_catalog(DEV) as agent:
        await agent.register(Service("web", port=80, checks=[TtlCheck(0.5)]))
        before = await agent.lookup("web")
        await agent.heartbeat("web")
        found = await agent.lookup("web")

        async def is_gone() -> bool:
            nonlocal found
            view = await agent.lookup("web")
            found = view if view.instances else found
            return bool(found.instances) and not view.instances

        await eventually(is_gone)
        after = await agent.lookup("web", healthy=False)

        assert before.instances == ()
        assert [("127.0.0.1", 80)] == [
            (instance.address, instance.service.port) for instance in found.instances
        ]
        assert "TTL expired" in after.instances[0].checks[0].output


async def test_a_service_that_stays_critical_is_removed():
    """`deregister_critical_after` ends the registration."""
    check = TtlCheck(0.1, deregister_critical_after=0.2)
    async with open_catalog(DEV) as agent, agent.subscribe("web") as web:
        await anext(web)
        # The first write waits for the election. With the check, it could expire before that.
        await agent.register(Service("web"))
        await agent.register(Service("web", checks=[check]))
        with trio.fail_after(20):
            async for update in web:
                if not isinstance(update, View) and update.kind is ChangeKind.REMOVED:
                    break

        assert web.view.instances == ()


async def test_a_service_is_registered_for_the_duration_of_the_with_block():
    """`registered` removes the service at its end."""
    async with open_catalog(DEV) as agent:
        async with agent.registered(Service("web")) as index:
            inside = await agent.lookup("web")
        outside = await agent.lookup("web")

        assert index >= inside.index > 0
        assert 1 == len(inside.instances)
        assert outside.instances == ()


async def test_keys_are_compared_and_set():
    """A write or deletion with `cas` needs the key's current index."""
    async with open_catalog(DEV) as agent:
        index = await agent.put("app/a", b"1", cas=0, flags=7)
        with pytest.raises(Refused, match="0 was expected"):
            await agent.put("app/a", b"2", cas=0)
        newer = await agent.put("app/a", b"2", cas=index)
        await agent.put("other", b"")
        found = await agent.get("app/a")
        with pytest.raises(Refused):
            await agent.delete("app/a", cas=index)
        keys = await agent.keys("app/")
        await agent.delete("app/", recurse=True)

        assert found is not None
        assert (b"2", 0, index, newer) == (
            found.value,
            found.flags,
            found.create_index,
            found.modify_index,
        )
        assert ("app/a",) == keys
        assert await agent.get("app/a") is None
        assert ("other",) == await agent.keys()


async def test_a_change_ends_a_blocking_query():
    """The query returns when its service changes, and else when its time is up."""
    async with open_catalog(DEV) as agent:
        index = await agent.register(Service("web"))
        unchanged = await wait_change(agent, "web", index, wait=0.05)
        answers = []

        async def wait() -> None:
            answers.append(await wait_change(agent, "web", index, wait=60))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await trio.sleep(0.05)
            await agent.register(Service("web", "web-2"))

        assert index == unchanged.index
        assert ["web", "web-2"] == [instance.service.id for instance in answers[0].instances]
        assert answers[0].index > index


async def test_a_stale_answer_says_how_old_it_may_be():
    """A linearizable one has no age."""
    async with open_catalog(DEV) as agent:
        await agent.register(Service("web"))
        current = await agent.lookup("web")
        stale = await agent.lookup("web", consistency=Consistency.STALE)

        assert 0.0 == current.age
        assert 0.0 <= stale.age < 60.0
        assert current.instances == stale.instances


async def test_a_heartbeat_needs_a_ttl_check():
    """Local and remote reports for unknown checks are refused, and change nothing."""
    async with open_catalog(DEV) as agent, connect(agent.address) as client:
        for catalog in (agent, client):
            with pytest.raises(NotRegistered, match="no service 'web'"):
                await catalog.heartbeat("web")
            with pytest.raises(NotRegistered):
                await catalog.deregister("web")
        await agent.register(Service("web"))
        with pytest.raises(NotRegistered, match="no TTL check"):
            await client.heartbeat("web", Status.WARNING)


async def test_a_check_id_belongs_to_one_service():
    """The error of the agent is raised where it was asked."""
    async with open_catalog(DEV) as agent, connect(agent.address) as client:
        await client.register(Service("a", checks=[TtlCheck(9, id="c")]))
        with pytest.raises(ValueError, match="'c' belongs to service 'a'"):
            await client.register(Service("b", checks=[TtlCheck(9, id="c")]))

        assert {"a"} == set(await client.services()) - {SERVERS}


async def test_errors_in_the_with_block_propagate_unwrapped():
    """No exception group is made of them."""
    with pytest.raises(KeyError, match="mine"):
        async with (
            open_catalog(DEV) as agent,
            connect(agent.address) as client,
            client.subscribe("web"),
        ):
            raise KeyError("mine")


async def test_info_has_roles_and_indexes():
    async with open_catalog(DEV) as agent:
        await agent.put("a", b"1")
        with trio.fail_after(20):
            assert "dev" == await agent.wait_leader()
        info = await agent.info()

        assert ("dev", "server", "leader", "dev", 1) == tuple(
            info[key] for key in ("name", "agent", "role", "leader", "term")
        )
        assert info["applied_index"] >= 2
        assert {"dev": agent.address} == info["peers"]


async def test_data_survives_a_restart(tmp_path: Path):
    """A server with a directory keeps keys; it needs no `bootstrap_expect` the second time."""
    settings: dict[str, Any] = {
        "server": True,
        "bind": "127.0.0.1:0",
        "data_dir": tmp_path / "data",
    }
    async with open_catalog(AgentConfig("a", bootstrap_expect=1, **settings)) as agent:
        await agent.put("key", b"value")
        first = await agent.info()
    async with open_catalog(AgentConfig("a", **settings)) as agent:
        found = await agent.get("key")
        second = await agent.info()

        assert found is not None
        assert b"value" == found.value
        assert first["epoch"] == second["epoch"]


async def test_a_port_in_use_is_named_in_the_error(tmp_path: Path):
    """This holds for TCP and for UDP."""
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as taken:
            taken.bind(("127.0.0.1", 0))
            if kind == socket.SOCK_STREAM:
                taken.listen()
            where = f"127.0.0.1:{taken.getsockname()[1]}"
            with pytest.raises(StartError, match=f"{where}: another process listens there"):
                async with open_catalog(AgentConfig.dev(bind=where)):
                    pass


async def test_a_foreign_directory_is_not_touched(tmp_path: Path):
    """The names of server and cluster must be those in the directory."""
    settings: dict[str, Any] = {
        "server": True,
        "bind": "127.0.0.1:0",
        "data_dir": tmp_path,
        "bootstrap_expect": 1,
    }
    async with open_catalog(AgentConfig("a", **settings)):
        pass
    before = contents(tmp_path)
    for other in (AgentConfig("b", **settings), AgentConfig("a", cluster="x", **settings)):
        with pytest.raises(StartError, match="belongs to server 'a' of cluster 'default'"):
            async with open_catalog(other):
                pass

    assert before == contents(tmp_path)


async def test_two_agents_do_not_share_a_directory(tmp_path: Path):
    """The second is refused while the first runs."""
    settings: dict[str, Any] = {
        "server": True,
        "bind": "127.0.0.1:0",
        "data_dir": tmp_path,
        "bootstrap_expect": 1,
    }
    config = AgentConfig("a", **settings)
    async with open_catalog(config):
        with pytest.raises(StartError, match="in use by another agent"):
            async with open_catalog(config):
                pass


async def test_an_unreachable_join_address_is_an_error(unused_address):
    """A new agent with join addresses does not start alone."""
    with pytest.raises(StartError, match=f"no agent answers at {unused_address}"):
        async with open_catalog(AgentConfig("c", bind="127.0.0.1:0", join=[unused_address])):
            pass
    with pytest.raises(NoServers, match=unused_address):
        async with connect(unused_address):
            pass


async def test_a_broken_disk_stops_the_agent(monkeypatch: pytest.MonkeyPatch):
    """The block is cancelled, and the reason raised without an exception group."""

    class Broken(MemoryStorage):
        def persist_nowait(self, order):
            return False

        async def persist(self, batch):
            for order in batch:
                if order.entries is not None and b"poison" in b"".join(order.entries.payloads):
                    raise OSError("the disk is on fire")
            await super().persist(batch)

    monkeypatch.setattr(
        DataDirectory, "open_storage", lambda _: Broken(members=Members(voters=["dev"]))
    )
    with pytest.raises(AgentFailed, match="the disk is on fire"):  # noqa: PT012 - as above
        async with open_catalog(DEV) as agent:
            await agent.put("a", b"fine")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(agent.put, "b", b"poison")
                await trio.sleep_forever()


async def test_a_client_can_wait_for_an_agent_that_starts_later(agents, nursery):
    """An application may start a moment before its agent."""
    address = (await agents.start("a")).address
    await agents.crash("a")

    async def start_later() -> None:
        await trio.sleep(0.1)
        await agents.start("b", bind=address)

    nursery.start_soon(start_later)
    async with connect(address, wait=True, timeout=40) as client:
        assert "b" == (await client.info())["name"]


async def test_an_error_says_that_the_agent_keeps_a_registration(agents):
    """It appears in the catalog when the servers are back."""
    alone = await agents.start("c1", timeout=0.1)
    with pytest.raises(NoServers, match="the agent keeps the change"):
        await alone.register(Service("web"))
