"""Clients under strain: large values, broken connections, and a cluster that moves."""

from __future__ import annotations

import socket
import subprocess
import sys
from contextlib import ExitStack, suppress

import pytest
import trio
import trio.testing

import quorum
from quorum._calls import protocol
from quorum._client.core import output as client_output
from quorum._client.core import requests
from quorum._replica import batches
from quorum._replica.service import answers, polls, service
from quorum.batteries import Changes, Counter, Dict, Leases, Lock, Queue, hold, wait_item
from quorum.net import _client_port as client_port
from quorum.net import _connection as connection
from quorum.net._framing import KEEPALIVE, MAGIC, PREFIX
from quorumkit import free_ports
from quorumkit._net.addresses import parse_address
from quorumkit._system import allow_open_files
from tests.quorum.client.test_client import App, Servers, current_connection
from tests.quorum.disk_cluster import until
from tests.quorum.net.test_tls import Issuer


@pytest.fixture
async def servers(nursery):
    return Servers(nursery)


@pytest.fixture
async def secure(servers, tmp_path):
    """A client of one server, with TLS: all frames then go through the outbox."""
    tls = Issuer(tmp_path).issue("a")
    await servers.start("a", tls=tls)
    async with quorum.connect(f"a={servers.at['a']}", tls=tls) as client:
        await client.do(App.add, 1)
        yield client


async def test_a_client_that_is_refused_repeatedly_is_logged_once(secure, servers, caplog):
    """A client without TLS comes back several times in a second, for as long as it runs."""
    for _ in range(3):
        async with await trio.open_tcp_stream(*parse_address(servers.at["a"])) as stream:
            await stream.send_all(PREFIX + MAGIC + b"\0")
            with suppress(trio.BrokenResourceError):
                await stream.receive_some()
    await secure.do(App.add, 1)
    assert caplog.text.count("the caller does not use TLS") == 1


async def test_a_call_while_the_connection_closes_is_retried(secure, monkeypatch):
    """It used to start a task in the closed nursery of the connection."""
    closing, close = trio.Event(), trio.SocketStream.aclose

    async def close_slowly(stream):
        closing.set()
        with trio.CancelScope(shield=True):
            await trio.sleep(0.05)
        await close(stream)

    monkeypatch.setattr(trio.SocketStream, "aclose", close_slowly)
    await trio.sleep(0.01)
    secure._shared.driver._core.disconnected(current_connection(secure), "cut", trio.current_time())
    await closing.wait()
    assert await secure.do(App.add, 1) == 2


async def test_a_full_outbox_drops_no_request_and_no_reply(secure, monkeypatch):
    """Raft retransmits at once, but a client would wait for its whole timeout."""
    monkeypatch.setattr(connection, "OUTBOX_BYTES_MAX", 5000)
    for module in (requests, batches, answers):
        monkeypatch.setattr(module, "BATCH_BYTES_MAX", 4900)
    leases, line = secure.part(lambda app: app.leases), current_connection(secure)
    for call in ((leases.do, Leases.put, "k", "v" * 2000), (leases.read, Leases.get, "k")):
        async with trio.open_nursery() as tasks:
            for _ in range(20):
                tasks.start_soon(*call)
    assert current_connection(secure) is line


async def test_changes_that_exceed_one_reply_come_in_several(secure, monkeypatch):
    """Any other result of that size is refused, with advice."""
    monkeypatch.setattr(protocol, "BODY_BYTES_MAX", 3000)
    leases = secure.part(lambda app: app.leases)
    for key in ("a1", "b", "a2", "a3"):
        await leases.do(Leases.put, key, "v" * 2000)
    changes = Changes(leases, "a", after=0)
    assert [(await anext(changes)).key for _ in range(3)] == ["a1", "a2", "a3"]
    with pytest.raises(ValueError, match="smaller parts"):
        await leases.read(Leases.items)


@pytest.fixture
def room_for_ten_watches(monkeypatch):
    monkeypatch.setattr(service, "REQUEST_BYTES_MAX", 11 * polls.TASK_BYTES)
    monkeypatch.setattr(polls, "POLL_BYTES", 100_000)
    monkeypatch.setattr(polls, "WATCH_BYTES_MAX", 1_099_999)


async def start_watches(tasks, client, count):
    """Start watches that each wait for one change. Return the list that gets the new totals."""
    watches, totals = [client.watch(App.get) for _ in range(count)], []

    async def wait_for_change(watch):
        totals.append(await anext(watch))

    for watch in watches:
        await anext(watch)
    for watch in watches:
        tasks.start_soon(wait_for_change, watch)
    await trio.testing.wait_all_tasks_blocked()
    return totals


@pytest.mark.usefixtures("room_for_ten_watches")
async def test_excess_watches_wait_for_room_and_block_no_other_call(servers, caplog, monkeypatch):
    """They used to fill the memory for all requests, so that even renewals were refused."""
    monkeypatch.setattr("quorum._client.core.choice.QUIET_SECONDS", 0)
    await servers.start("a")
    async with quorum.connect(servers.at["a"]) as watcher, trio.open_nursery() as tasks:
        totals = await start_watches(tasks, watcher, 15)
        await until(lambda: "no room for more watches" in caplog.text)
        async with quorum.connect(servers.at["a"], timeout=5) as writer:
            assert await writer.read(App.get) == 0
            async with hold(writer.part(lambda app: app.lock)):
                await writer.do(App.add, 7)
        await until(lambda: len(totals) == 15)
    assert totals == [7] * 15


@pytest.mark.usefixtures("room_for_ten_watches")
async def test_a_watch_that_a_full_server_refuses_is_not_connected(servers):
    """It used to miss all changes without saying so. It resumes once the server has room."""
    await servers.start("a")
    async with quorum.connect(servers.at["a"]) as client, trio.open_nursery() as tasks:
        watch = client.watch(App.get)
        assert await anext(watch) == 0
        async with trio.open_nursery() as crowd:
            await start_watches(crowd, client, 10)
            await client.read(App.get)  # the crowd's watches arrive before this
            tasks.start_soon(watch.__anext__)
            await until(lambda: not watch.connected)
            crowd.cancel_scope.cancel()
        await until(lambda: watch.connected)
        await client.do(App.add, 1)


async def test_a_connected_client_learns_of_new_members(servers, monkeypatch):
    """Otherwise it is lost when all servers that it knew have been replaced."""
    monkeypatch.setattr(client_output, "CHECK_SECONDS", 0.05)
    await servers.start("a")
    await servers.start("b", join=True)
    first, second = (servers.replicas[name].server for name in "ab")
    async with quorum.connect(servers.at["a"]) as client:
        await client.do(App.add, 1)
        await first.add_member("b", servers.at["b"])
        async with quorum.connect(servers.at["b"]) as operator:
            while "b" not in (await operator.status()).members.voters:  # noqa: ASYNC110
                await trio.sleep(0.02)
            while len(client._shared.cluster.names) < 2:  # noqa: ASYNC110
                await trio.sleep(0.02)
            await operator.remove_member("a")
        servers.scopes["a"].cancel()
        await second.wait_leader()
        assert await client.do(App.add, 1) == 2


async def test_a_client_can_use_queues_and_containers(secure):
    """Their queries are special methods. Others of that kind stay private."""
    queue, jobs = secure.part(lambda app: app.queue), secure.part(lambda app: app.jobs)
    await queue.do(Queue.put, 7)
    assert await wait_item(queue) == 7
    assert await jobs.read(Dict.__contains__, [1, 2]) is False
    with pytest.raises(TypeError, match="public method"):
        await secure.read(App.__init__)


async def test_a_client_can_hold_a_lock(secure):
    """It has no server whose name could be the holder's."""
    lock = secure.part(lambda app: app.lock)
    async with hold(lock):
        assert not await lock.read(Lock.is_free)
    assert await lock.read(Lock.is_free)


SERVER_WITH_FEW_FILES = """
import resource, sys
from quorum import batteries, blocking
from quorum.net import _client_port as client_port
client_port.CLIENT_SILENT_CHECKS_MAX = 600  # the test's callers send no keepalives
resource.setrlimit(resource.RLIMIT_NOFILE, (1024, int(sys.argv[3])))
with blocking.serve(batteries.Counter(), data_dir=sys.argv[1], bind=sys.argv[2]):
    sys.stdin.read()
"""


@pytest.mark.long
@pytest.mark.parametrize(("hard_limit", "expected"), [(1024, 512), (4096, 2048), (16_384, 8192)])
def test_the_client_limit_follows_the_file_descriptor_limit(tmp_path, hard_limit, expected):
    """It raises the usual soft limit by itself, and still serves when it is full."""
    pytest.importorskip("resource")
    if allow_open_files(hard_limit) < hard_limit:
        pytest.skip("this process may not open so many files")
    address = f"127.0.0.1:{free_ports(1)[0]}"
    line = [sys.executable, "-c", SERVER_WITH_FEW_FILES, tmp_path, address, str(hard_limit)]

    def completes_handshake():
        caller = stack.enter_context(socket.create_connection(parse_address(address), timeout=60))
        caller.sendall(PREFIX + MAGIC + protocol.pack(0, "hello", *protocol.VERSIONS))
        with suppress(ConnectionResetError):
            return bool(caller.recv(4096))
        return False

    with ExitStack() as stack:
        stack.enter_context(subprocess.Popen(line, stdin=subprocess.PIPE))
        client = stack.enter_context(quorum.blocking.connect(address, timeout=60))
        client.do(Counter.add)
        assert 1 + sum(completes_handshake() for _ in range(expected + 5)) == expected
        assert client.do(Counter.add) == 2


async def test_liveness_checks_continue_when_the_oldest_client_leaves(servers, monkeypatch):
    """The others still get keepalives, and are closed when they have been silent for too long."""
    monkeypatch.setattr(client_port, "CHECK_SECONDS", 0.01)
    monkeypatch.setattr(client_port, "CHECKS_PER_BATCH", 1)
    await servers.start("a")
    callers = [await trio.open_tcp_stream(*parse_address(servers.at["a"])) for _ in range(3)]
    for caller in callers:
        await caller.send_all(PREFIX + MAGIC + KEEPALIVE)
        assert (await caller.receive_some()).startswith(KEEPALIVE)
    await callers[0].aclose()
    with trio.fail_after(30):
        for caller in callers[1:]:
            async with caller:
                while await caller.receive_some():
                    pass
