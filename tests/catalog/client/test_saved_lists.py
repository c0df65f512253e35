"""With `cache_dir`, a program starts during an outage, with the lists that an earlier one saved."""

from __future__ import annotations

import asyncio
import errno
import os
import threading
from contextlib import asynccontextmanager, suppress
from math import inf
from pathlib import Path
from unittest.mock import Mock
from uuid import uuid4

import pytest
import trio
from attrs import define

from catalog import (
    AccessConfig,
    Denied,
    HttpCheck,
    Indeterminate,
    NoServers,
    Service,
    TtlCheck,
    Unavailable,
    View,
    aio,
    blocking,
    connect,
)
from catalog._client import saved_lists
from catalog.lowlevel import Registrar
from quorumkit._tls.secret import new_secret
from tests.catalog.conftest import TEST_TIMEOUT, Agents
from tests.quorum.disk_cluster import until

SECRET = new_secret()
WEB = Service("web", address="10.0.0.1", port=81)


@define
class Site:
    """A single server that comes and goes at one address, and its clients' directory."""

    agents: Agents
    address: str
    directory: Path

    async def start(self, *services, **settings):
        """Start a new cluster with these services."""
        server = await self.agents.start(
            "s1", server=True, bootstrap_expect=1, bind=self.address, **settings
        )
        await server.wait_leader()
        for service in services:
            await server.register(service)
        return server

    async def stop(self):
        await self.agents.crash("s1")

    async def save(self, *services):
        """Let a program see these services, and then stop the server."""
        await self.start(*services)
        await self.answer()
        await self.stop()

    def connect(self, agent=None, **options):
        return connect(agent or self.address, cache_dir=self.directory, **options)

    @asynccontextmanager
    async def subscribe(self, name="web", **options):
        with trio.fail_after(TEST_TIMEOUT):
            async with self.connect(**options) as client, client.subscribe(name) as subscription:
                yield subscription

    async def answer(self, name="web", **options):
        """Run a program that exits as soon as it has an answer, and return the ports."""
        async with self.subscribe(name, **options) as subscription:
            while not subscription.known:
                await anext(subscription)
            return ports(subscription.view)

    def files(self):
        return list(self.directory.iterdir())


@pytest.fixture
async def site(agents, unused_address, tmp_path, monkeypatch):
    monkeypatch.setattr(saved_lists, "FIRST_ANSWER_SECONDS", 0.05)
    return Site(agents, unused_address, tmp_path / "cache")


@pytest.fixture
def loads(monkeypatch):
    """The results of all attempts to load a list, which show that there is none without a wait."""
    send, receive = trio.open_memory_channel[object](inf)
    load = saved_lists.SavedList.load

    async def noting(saved):
        instances = await load(saved)
        send.send_nowait(instances)
        return instances

    monkeypatch.setattr(saved_lists.SavedList, "load", noting)
    return receive


async def loaded(loads, client, name="web"):
    """Subscribe, and return the list that the subscription finds on disk."""
    while loads.statistics().current_buffer_used:
        loads.receive_nowait()
    with trio.fail_after(TEST_TIMEOUT):
        async with client.subscribe(name):
            return await loads.receive()


def ports(view):
    return [instance.service.port for instance in view.instances]


def failures(caplog):
    return [record for record in caplog.records if getattr(record, "event", "") == "cache_failed"]


async def test_a_saved_list_is_marked_and_even_an_empty_answer_replaces_it(site):
    """The empty answer is saved in turn, so the old instances never return."""
    await site.save(WEB)
    async with site.subscribe() as web:
        saved = await anext(web)
        assert ([81], 0, [81]) == (ports(saved), saved.index, ports(web.lookup()))
        assert (True, False, False, inf) == (web.from_disk, web.known, web.connected, web.age)

        await site.start()
        answer = await anext(web)
        assert (View, [], False) == (type(answer), ports(answer), web.from_disk)
    await site.stop()

    async with site.subscribe() as web:
        assert ([], True) == (ports(await anext(web)), web.from_disk)


async def test_a_list_that_loads_slowly_does_not_replace_an_answer(site, monkeypatch):
    """Nor does a disk that hangs delay the answer."""
    await site.save(WEB)
    is_reading, may_finish, read = threading.Event(), threading.Event(), Path.read_bytes

    def read_slowly(path):
        data = read(path)
        is_reading.set()
        may_finish.wait(TEST_TIMEOUT)
        return data

    monkeypatch.setattr(Path, "read_bytes", read_slowly)
    async with site.subscribe() as web:
        await trio.to_thread.run_sync(is_reading.wait, TEST_TIMEOUT)
        await site.start()
        assert [] == ports(await anext(web))
        may_finish.set()
        await trio.sleep(0.1)
        assert ([], False) == (ports(web.view), web.from_disk)


async def test_the_last_change_is_saved_when_the_client_closes(site, monkeypatch):
    monkeypatch.setattr(saved_lists, "SAVE_SECONDS", inf)
    server = await site.start(WEB)
    async with site.subscribe() as web:
        await anext(web)
        await server.register(Service("web", id="second", port=82))
        await anext(web)
    await site.stop()

    async with site.subscribe() as web:
        assert {81, 82} == set(ports(await anext(web)))


async def test_every_kind_of_reader_gets_the_saved_list(site):
    """They use asyncio, a thread, and trio without a block."""
    await site.save(WEB)

    async def with_asyncio():
        async with (
            aio.connect(site.address, cache_dir=site.directory) as client,
            client.subscribe("web") as web,
        ):
            return ports(await anext(web)), web.from_disk

    def in_thread():
        with (
            blocking.connect(site.address, cache_dir=str(site.directory)) as client,
            client.subscribe("WEB") as web,
        ):
            return ports(next(web)), web.from_disk

    assert ([81], True) == await trio.to_thread.run_sync(asyncio.run, with_asyncio())
    assert ([81], True) == await trio.to_thread.run_sync(in_thread)
    async with site.connect() as client:
        assert [81] == ports(await anext(aiter(client.subscribe("web"))))


@pytest.mark.parametrize("secret", [None, SECRET], ids=["plain", "secret"])
@pytest.mark.parametrize("peer", ["frozen server", "proxy without a server"])
async def test_a_port_that_accepts_connections_but_gives_no_answer_is_an_outage(
    site, nursery, peer, secret
):
    await site.start(WEB, secret=secret)
    await site.answer(secret=secret)
    await site.stop()

    async def handle(stream):
        await stream.receive_some()
        if peer == "frozen server":
            await trio.sleep_forever()

    host, port = site.address.split(":")
    listeners = await trio.open_tcp_listeners(int(port), host=host)
    await nursery.start(trio.serve_listeners, handle, listeners)
    async with site.subscribe(secret=secret) as web:
        assert ([81], True) == (ports(await anext(web)), web.from_disk)


@pytest.mark.parametrize("options", [{"secret": new_secret()}, {"secret": SECRET, "cluster": "x"}])
async def test_a_rejection_is_still_an_error(site, monkeypatch, options):
    monkeypatch.setattr("catalog._client.late_start.START_SECONDS", TEST_TIMEOUT)
    await site.start(secret=SECRET)

    with pytest.raises(NoServers, match=r"secret|cluster"):
        async with site.connect(**options):
            pass


@pytest.mark.parametrize("has_agent", [True, False], ids=["own agent", "servers"])
@pytest.mark.parametrize("has_connected", [False, True], ids=["never connected", "connected"])
async def test_registrations_follow_when_the_registry_returns(
    site, eventually, has_agent, has_connected
):
    """A heartbeat never raises `NotRegistered` meanwhile, and the block's exit deregisters."""
    service = Service("shop", address="127.0.0.1", port=82, checks=[TtlCheck(600)])
    addresses = [site.address] if has_agent else [site.address, "127.0.0.1:1"]
    settings = {"data_dir": site.directory.with_name("data")}
    if has_connected:
        await site.start(**settings)

    async with site.connect(addresses, timeout=1) as client:
        if has_connected:
            await client.services()
            await site.stop()
        async with client.registered(service) as listing:
            assert (0, False) == (listing, listing.connected)
            with pytest.raises(Unavailable, match="not registered yet"):
                await client.heartbeat("shop")
            server = await site.start(**settings)

            async def is_listed():
                with suppress(Unavailable, Indeterminate):
                    await client.heartbeat("shop")
                return listing.connected and [82] == ports(await server.lookup("shop"))

            await eventually(is_listed)

        assert [] == ports(await server.lookup("shop", healthy=False))


async def test_a_thread_enters_and_leaves_a_registration_during_an_outage(site):
    def provide():
        with (
            blocking.connect(site.address, cache_dir=site.directory) as client,
            client.registered(WEB) as listing,
        ):
            return listing.connected

    assert not await trio.to_thread.run_sync(provide)


async def test_without_an_outage_a_registration_is_confirmed_or_denied_as_usual(site, monkeypatch):
    """The link is so slow that `connect` has returned before its first answer."""
    monkeypatch.setattr("catalog._client.late_start.START_SECONDS", 0)
    token = str(uuid4())
    await site.start(acl=access(token))

    async with site.connect() as client:
        async with client.with_token(token).registered(WEB) as listing:
            assert listing > 0
        with pytest.raises(Denied):
            async with client.registered(WEB):
                pass


async def test_a_provider_that_starts_beside_its_agent_is_healthy_without_servers(site):
    """The agent has the service, and takes its heartbeats."""
    server = await site.start()
    agent = await site.agents.start("c1", join=[server.address], timeout=0.5)
    await agent.services()
    await site.stop()

    async with (
        site.connect(agent.address) as client,
        client.registered(Service("shop", checks=[TtlCheck(600)])),
    ):
        await client.heartbeat("shop")
        assert {"shop": "passing"} == await client.call(Registrar.health, "shop")


async def test_a_list_that_could_not_be_written_is_saved_when_the_client_closes(
    site, monkeypatch, caplog, eventually
):
    """The disk has recovered, and the service does not change."""
    await site.start(WEB)

    async def has_failed():
        return "No space" in caplog.text

    with monkeypatch.context() as patch:
        patch.setattr(saved_lists, "write_durably", Mock(side_effect=OSError("No space")))
        async with site.subscribe() as web:
            await anext(web)
            await eventually(has_failed)
            patch.undo()
    assert 1 == len(list(site.directory.iterdir()))


async def test_a_list_belongs_to_one_cluster_query_and_token(site, loads):
    await site.save(WEB)
    others = {"agent": "127.0.0.1:1", "cluster": "other", "secret": SECRET, "token": "other"}

    for name, value in others.items():
        async with site.connect(**{name: value}) as client:
            assert await loaded(loads, client) is None, name
    async with site.connect() as client:
        assert await loaded(loads, client, "shop") is None
        assert await loaded(loads, client.at("dc2")) is None
        assert await loaded(loads, client.with_token("other")) is None
        assert await loaded(loads, client)


async def test_a_client_that_has_reached_another_cluster_ignores_the_list(site, loads):
    """That cluster has the same address and name."""
    await site.save(WEB)
    await site.start()
    async with site.connect() as client:
        await client.services()
        await site.stop()

        assert await loaded(loads, client) is None


def access(token):
    return AccessConfig(enabled=True, default_policy="deny", initial_management=token, agent=token)


async def test_a_file_is_private_and_contains_no_credential(site):
    """The token may register the service, so its answers contain the check's credentials."""
    token = str(uuid4())
    check = HttpCheck("http://ann:hunter2@127.0.0.1:1/", headers={"Authorization": "sesame"})
    server = await site.start(secret=SECRET, acl=access(token))
    await server.with_token(token).register(Service("web", port=81, checks=[check]))
    assert [81] == await site.answer(secret=SECRET, token=token)

    (file,) = site.files()
    stored = file.name.encode() + file.read_bytes()
    assert [] == [text for text in (token, SECRET, "hunter2", "sesame") if text.encode() in stored]
    assert os.name != "posix" or 0o600 == file.stat().st_mode & 0o777


async def test_a_denial_withdraws_and_deletes_the_saved_list(site):
    token = str(uuid4())
    await (await site.start(acl=access(token))).with_token(token).register(WEB)
    await site.answer(token=token)
    await site.stop()

    async with site.subscribe(token=token) as web:
        assert [81] == ports(await anext(web))
        await site.start(acl=access(str(uuid4())))
        assert ([], False) == (ports(await anext(web)), web.from_disk)
        with pytest.raises(Denied):
            await anext(web)

    assert [] == site.files()


@pytest.mark.parametrize(
    "damage",
    [lambda _: b"", lambda data: data[:-9], lambda data: data.replace(b"10.0.0.1", b"10.0.0.9")],
    ids=["empty", "truncated", "altered"],
)
async def test_a_damaged_file_costs_one_warning_and_is_replaced(site, loads, caplog, damage):
    await site.save(WEB)
    (file,) = site.files()
    file.write_bytes(damage(file.read_bytes()))

    async with site.connect() as client:
        assert [None, None] == [await loaded(loads, client) for _ in range(2)]
    assert 1 == len(failures(caplog))

    await site.save(WEB)
    async with site.connect() as client:
        assert await loaded(loads, client)


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EROFS], ids=errno.errorcode.get)
async def test_a_disk_that_takes_no_writes_costs_one_warning(site, monkeypatch, caplog, number):
    """The failures are injected, because root may write to any directory."""

    def fail(*_):
        raise OSError(number, os.strerror(number))

    server = await site.start(WEB)
    monkeypatch.setattr(saved_lists, "SAVE_SECONDS", 0.0)
    monkeypatch.setattr("quorumkit._durable_files.sync_file", fail)
    async with site.subscribe() as web:
        await anext(web)
        for port in (82, 83, 84):
            await server.register(Service("web", port=port))
            assert port == (await anext(web)).instance.service.port

    # A thread that was about to write when the client closed may still be in its own attempt.
    await until(lambda: not site.files())
    assert 1 == len(failures(caplog))


async def test_clients_share_a_directory(site, loads, monkeypatch, caplog):
    """All of them rewrite the same file at each change."""
    monkeypatch.setattr(saved_lists, "SAVE_SECONDS", 0.0)
    server = await site.start(WEB)

    async def follow(task_status):
        async with site.subscribe() as web:
            task_status.started()
            while [99] != ports(web.view):
                await anext(web)

    async with trio.open_nursery() as nursery:
        for _ in range(4):
            await nursery.start(follow)
        for port in range(82, 100):
            await server.register(Service("web", port=port))
    await site.stop()

    async with site.connect() as client:
        assert [99] == [instance.service.port for instance in await loaded(loads, client)]
    assert (1, []) == (len(site.files()), failures(caplog))


async def test_the_number_of_files_is_limited_and_other_files_stay(site, monkeypatch):
    monkeypatch.setattr(saved_lists, "FILES_MAX", 2)
    site.directory.mkdir()
    (site.directory / "my.instances").touch()
    await site.start()
    for name in "abcd":
        await site.answer(name)

    assert 3 == len(site.files())
    assert site.directory / "my.instances" in site.files()
