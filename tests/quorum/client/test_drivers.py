"""The three drivers of a client behave alike, over real sockets."""

from __future__ import annotations

import asyncio
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest.mock import AsyncMock, patch

import pytest
import trio

import quorum
from quorum import aio, blocking
from quorum._calls import protocol
from quorum._client.core import output as client_output
from quorum._client.core.client import ClientCore
from quorum._client.core.connection import ClientConnection
from quorum._replica.service import service_health
from quorum.batteries import Leases, Lock, hold
from quorumkit._bridge.portal import Portal
from tests.quorum.calls.test_slow_calls import parts
from tests.quorum.client.test_client import App, Servers, current_connection
from tests.quorum.disk_cluster import until
from tests.quorum.net.test_tls import Issuer

LARGE = "v" * 6_000_000
"""More than the buffers of a socket take."""


@pytest.fixture
async def servers(nursery):
    return Servers(nursery)


@pytest.fixture
def address():
    """The address of a server that runs in the trio thread."""
    address, options = parts()
    with blocking.open_replica("a", App(), **options):
        yield address


def use_threads(*arguments, **options):
    with blocking.connect(*arguments, **options) as client, ThreadPoolExecutor(8) as pool:
        leases, watch = client.part(lambda app: app.leases), client.watch(App.get)
        assert next(watch) == 0
        with pytest.raises(TimeoutError), blocking.fail_after(0.01):
            next(watch)
        totals = list(pool.map(lambda _: client.do(App.add, 1), range(50)))
        leases.do(Leases.put, "k", LARGE)
        return sorted(totals), next(watch), leases.read(Leases.get, "k").value == LARGE


def use_asyncio(*arguments, **options):
    async def main():
        async with aio.connect(*arguments, **options) as client:
            leases, watch = client.part(lambda app: app.leases), client.watch(App.get)
            assert await anext(watch) == 0
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(watch), 0.01)
            totals = await asyncio.gather(*(client.do(App.add, 1) for _ in range(50)))
            await leases.do(Leases.put, "k", LARGE)
            large = await leases.read(Leases.get, "k")
            return sorted(totals), await anext(watch), large.value == LARGE

    return asyncio.run(main())


@pytest.mark.long
@pytest.mark.parametrize("use", [use_threads, use_asyncio])
@pytest.mark.parametrize("is_secure", [False, True], ids=["plain", "TLS"])
async def test_a_direct_driver_writes_reads_and_watches(servers, tmp_path, use, is_secure):
    """Many callers share the connection, a watch is cancelled, and a value fills the socket."""
    tls = Issuer(tmp_path).issue("a") if is_secure else None
    await servers.start("a", tls=tls)
    outcome = await trio.to_thread.run_sync(partial(use, f"a={servers.at['a']}", tls=tls))
    assert outcome == (list(range(1, 51)), 50, True)


def test_calls_do_not_pass_through_the_trio_thread(address, monkeypatch):
    """The trio thread would cost each call two thread switches."""

    async def main():
        async with aio.connect(address) as client:
            with monkeypatch.context() as patch:
                patch.delattr(Portal, "post")
                return await client.do(App.add, 1), await client.read(App.get)

    assert asyncio.run(main()) == (1, 1)
    with blocking.connect(address) as client, monkeypatch.context() as patch:
        patch.delattr(Portal, "post")
        assert (client.do(App.add, 1), client.read(App.get)) == (2, 2)


def test_a_task_cancelled_in_the_loop_iteration_of_its_call_sends_nothing(address):
    """The other calls of that iteration are applied, also one from another loop."""

    async def main():
        async with aio.connect(address) as client:
            await client.do(App.add, 1)
            tasks = [asyncio.create_task(client.do(App.add, number)) for number in (10, 100)]
            asyncio.get_running_loop().call_soon(tasks[0].cancel)
            await asyncio.wait(tasks)
            return await asyncio.to_thread(asyncio.run, client.do(App.add, 1000))

    assert asyncio.run(main()) == 1101


@pytest.mark.long
def test_a_lock_is_renewed_while_the_loop_is_blocked(address):
    """The loop stays blocked until the lease has been renewed."""

    async def main():
        async with aio.connect(address) as client:
            async with hold(client.part(lambda app: app.lock), ttl=6) as token:
                deadline, pause = token.deadline, threading.Event()
                while token.deadline == deadline:
                    token.check()
                    pause.wait(0.05)
            return await client.part(lambda app: app.lock).read(Lock.is_free)

    assert asyncio.run(main())


def test_an_idle_blocking_client_keeps_refreshing_the_member_list(address, monkeypatch):
    """No caller reads its socket then."""
    monkeypatch.setattr(client_output, "CHECK_SECONDS", 0.05)
    take, greeted = ClientConnection._handle_hello_reply, threading.Event()

    def noting(connection, reply):
        take(connection, reply)
        greeted.set()

    with blocking.connect(address) as client:
        client.do(App.add, 1)
        monkeypatch.setattr(ClientConnection, "_handle_hello_reply", noting)
        assert greeted.wait(30)


def test_closing_ends_the_calls_of_other_threads(address):
    """One of them waits for the socket, and the other for its turn."""
    with ThreadPoolExecutor(2) as pool, blocking.connect(address) as client:
        watches = [client.watch(App.get) for _ in range(2)]
        assert list(map(next, watches)) == [0, 0]
        waiting = [pool.submit(next, watch) for watch in watches]
        while len(client.inner._shared.direct_driver._calls) < 2:
            client.read(App.get)
        client.close()
    assert [type(future.exception()) for future in waiting] == [quorum.Stopped] * 2


def test_a_client_survives_an_exception_from_a_signal_handler(address, monkeypatch):
    """It comes at the worst moment: the core has asked for a dial, and the driver never sees it."""
    step = ClientCore.step

    def interrupted(core, now):
        monkeypatch.setattr(ClientCore, "step", step)
        step(core, now)
        raise KeyboardInterrupt

    with blocking.connect(address, timeout=10) as client:
        monkeypatch.setattr(ClientCore, "step", interrupted)
        with pytest.raises(KeyboardInterrupt):
            client.do(App.add, 10)
        assert client.do(App.add, 1) == 1


def test_a_signal_handler_can_make_a_call_during_another_one(address, monkeypatch):
    """The interrupted thread holds the lock of the driver."""
    submit, results = ClientCore.submit, []

    def interrupted(*arguments):
        if threading.current_thread() is threading.main_thread() and not results:
            signal.raise_signal(signal.SIGINT)
        submit(*arguments)

    with blocking.connect(address) as client:
        before = signal.signal(signal.SIGINT, lambda *_: results.append(client.do(App.add, 1)))
        try:
            monkeypatch.setattr(ClientCore, "submit", interrupted)
            results.append(client.do(App.add, 1))
        finally:
            signal.signal(signal.SIGINT, before)
    assert results == [1, 2]


@pytest.mark.long
async def test_a_client_moves_to_the_leader(servers):
    """It was given only the addresses of the followers."""
    await servers.start("abc")
    leader = await servers.replicas["a"].server.wait_leader()
    async with quorum.connect([servers.at[name] for name in {*"abc"} - {leader}]) as client:
        with trio.fail_after(60):
            while True:
                await client.do(App.add, 1)
                connection = current_connection(client)
                if connection and connection.hello_reply.server == connection.hello_reply.leader:
                    break


@pytest.mark.long
async def test_a_server_without_a_leader_rejects_its_watches(servers, nursery, monkeypatch):
    """The server does this itself, without help from the client or from a barrier that fails."""
    monkeypatch.setattr(protocol, "POLL_SECONDS", 600)
    monkeypatch.setattr(service_health, "BEHIND_CHECK_SECONDS", 0.05)
    monkeypatch.setattr(service_health.ServiceHealth, "_confirm_watches", AsyncMock())
    monkeypatch.setattr(ClientConnection, "suspect_reason", "")
    await servers.start("abc")
    async with quorum.connect(servers.at["a"]) as client:
        watch = client.watch(App.get)
        assert await anext(watch) == 0

        def server_of_watch():
            """A waiting watch stays where it is, even if the client returns to its home."""
            for connection in client._shared.driver._core._pool.connections:
                if any(request.is_long_poll for request in connection.requests.values()):
                    return connection.hello_reply.server
            return None

        async def cut_off_and_write():
            await until(server_of_watch)
            lonely = server_of_watch()
            await client.read(App.get)  # so the watch has passed its barrier
            for name, links in servers.links.items():
                links.send = partial(send_around, links.send, name, lonely)
            await servers.replicas[min({*"abc"} - {lonely})].do(App.add, 1)

        def send_around(send, sender, lonely, sends):
            send([outgoing for outgoing in sends if lonely not in (sender, outgoing.to)])

        nursery.start_soon(cut_off_and_write)
        with trio.fail_after(20):
            assert await anext(watch) == 1


@pytest.mark.long
async def test_idle_clients_of_all_drivers_return_to_their_only_address(servers, nursery):
    await servers.start("abc")
    home = min({*"abc"} - {await servers.replicas["a"].server.wait_leader()})
    address, port, is_over = servers.at[home], servers.links[home].clients, threading.Event()

    def stay_with_threads():
        with blocking.connect(address) as client:
            client.do(App.add, 1)
            is_over.wait()

    async def stay_with_asyncio():
        async with aio.connect(address) as client:
            await client.do(App.add, 1)
            await asyncio.to_thread(is_over.wait)

    def clients_elsewhere():
        return sum(len(servers.links[name].clients._connections) for name in {*"abc"} - {home})

    nursery.start_soon(trio.to_thread.run_sync, stay_with_threads)
    nursery.start_soon(trio.to_thread.run_sync, asyncio.run, stay_with_asyncio())
    try:
        async with quorum.connect(address) as client:
            await client.do(App.add, 1)
            await until(lambda: len(port._connections) == 3)
            with patch.object(port.serve.__self__._health, "_lag_reason", return_value="a fault"):
                await until(lambda: clients_elsewhere() == 3 and not port._connections)
            await until(lambda: len(port._connections) == 3 and not clients_elsewhere())
    finally:
        is_over.set()
