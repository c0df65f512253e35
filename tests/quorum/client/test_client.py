"""Clients that are not cluster members, over TCP."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from contextlib import suppress
from math import inf
from types import SimpleNamespace

import pytest
import trio
from attrs import define, evolve, field, frozen

import quorum
from quorum import aio, blocking, command
from quorum._calls import protocol
from quorum._cli.app import main
from quorum._objects.commands import encode
from quorum._replica.service import service, service_health
from quorum.batteries import Change, Changes, ChangesLost, Counter, Dict, Leases, Lock, Queue, hold
from quorum.net._framing import MAGIC, PREFIX, frame
from quorumkit import free_ports
from tests.quorum.disk_cluster import until
from tests.quorum.net.test_tls import Issuer

CONFIG = quorum.Config(heartbeat=0.03, election_timeout=0.3)


@frozen
class Job:
    size: int


@define
class App:
    total: int = 0
    jobs: Dict[tuple[int, int], Job] = field(factory=Dict)
    leases: Leases[str] = field(factory=Leases)
    lock: Lock = field(factory=Lock)
    queue: Queue[int] = field(factory=Queue)

    @command
    def add(self, number: int) -> int:
        self.total += number
        return self.total

    @command
    def divide(self, by: int) -> None:
        self.total //= by

    @command(since=2)
    def reset(self) -> None:
        self.total = 0

    def get(self) -> int:
        return self.total

    def inverse(self) -> float:
        return 1 / self.total


def current_connection(client):
    """Return the connection that gets the new requests of a client of trio, if it has one."""
    return client._shared.driver._core._pool.current


class Servers:
    def __init__(self, nursery):
        self.ports = dict(zip("abcd", free_ports(4), strict=True))
        self.at = {name: f"127.0.0.1:{port}" for name, port in self.ports.items()}
        self.replicas, self.links, self.scopes, self._nursery = {}, {}, {}, nursery

    async def start(self, names, *, join=False, tls=None, voters=""):
        addresses = [(name, self.at[name]) for name in voters or names]
        first = quorum.lowlevel.Members(voters or names, addresses=addresses)
        for name in names:
            await self._nursery.start(
                self._serve, name, quorum.lowlevel.Members() if join else first, tls
            )

    async def _serve(self, name, first, tls, task_status):
        links = quorum.lowlevel.TcpLinks(
            name, "test", bind=("127.0.0.1", self.ports[name]), tls=tls, bootstrap_wait=0
        )
        self.links[name] = links
        storage = quorum.lowlevel.MemoryStorage(members=first)
        config = evolve(CONFIG, campaign_at_start=len(first.voters) == 1)
        opening = quorum.lowlevel.open_replica(
            name, App(), storage=storage, links=links, config=config
        )
        with trio.CancelScope() as self.scopes[name]:
            async with opening as self.replicas[name]:
                task_status.started()
                await trio.sleep_forever()


@pytest.fixture
async def servers(nursery):
    return Servers(nursery)


async def test_a_query_with_an_unsupported_result_type_is_named(servers, monkeypatch):
    """The error says which method to correct."""

    def sizes(_self) -> Iterator[int]:
        return iter([1])

    monkeypatch.setattr(App, "sizes", sizes, raising=False)
    await servers.start("a")
    async with quorum.connect([servers.at["a"]]) as client:
        with pytest.raises(quorum.ConfigError, match="sizes: `return` cannot be serialized"):
            await client.read(sizes)


async def test_server_addresses_can_come_from_a_function(servers):
    """It may know none at first, and may fail."""
    await servers.start("a")
    found = {}
    async with quorum.connect(lambda: found["now"], timeout=0.3) as client:
        with pytest.raises(quorum.Unavailable, match="has raised KeyError"):
            await client.read(App.get)
        found["now"] = []
        watch = client.watch(App.get)
        with trio.move_on_after(0.7):
            await anext(watch)
        found["now"] = [servers.at["a"]]
        assert await anext(watch) == 0


@pytest.mark.long
async def test_a_stale_read_and_a_watch_survive_quorum_loss(servers, nursery):
    """The watch says that it is not current, and continues when the majority is back."""
    await servers.start("ab")
    await servers.replicas["a"].do(App.add, 1)
    async with quorum.connect(servers.at["a"], timeout=3) as client:
        watch, seen = client.watch(App.get), []

        async def follow():
            seen.append(await anext(watch))
            seen.append(await anext(watch))

        nursery.start_soon(follow)
        await until(lambda: seen and watch.connected)
        await servers.replicas["b"].read(App.get)
        await until(lambda: servers.replicas["a"]._session.queries.current_at > -inf)
        servers.links["b"].send = lambda _sends: None
        cut = trio.current_time()
        await until(lambda: not watch.connected)
        with pytest.raises(quorum.Unavailable):
            await client.read(App.get)
        assert await client.read_stale(App.get) == 1
        outage = trio.current_time() - cut
        total, age = await client.read_stale_with_age(App.get)
        assert total == 1
        assert outage <= age < inf
        del servers.links["b"].send
        await until(lambda: watch.connected)
        await servers.replicas["a"].do(App.add, 1)
        await until(lambda: seen == [1, 2])


async def test_exceptions_reach_a_client_as_their_own_class(servers):
    await servers.start("a")
    async with quorum.connect([servers.at["a"]]) as client:
        with pytest.raises(ZeroDivisionError):
            await client.do(App.divide, 0)
        with pytest.raises(ZeroDivisionError):
            await client.read(App.inverse)


async def test_a_client_without_the_type_arguments_gets_no_mistyped_values(servers):
    """It would get a dict in place of a job. The server refuses before it removes the job."""
    await servers.start("a")
    await servers.replicas["a"].part(lambda app: app.jobs).do(Dict.put, (1, 2), Job(3))
    async with quorum.connect([servers.at["a"]]) as client:
        jobs = client.part(lambda app: app.jobs)
        for call, method in ((jobs.read, Dict.get), (jobs.do, Dict.pop)):
            with pytest.raises(TypeError, match="pass the type of the whole object"):
                await call(method, [1, 2])
        assert await jobs.read(Dict.__len__) == 1
        numbers = client.part(lambda app: app.queue)
        for other in (19.99, "5", None):
            with pytest.raises(TypeError, match=r"`item`|cannot read the arguments"):
                await numbers.do(Queue.put, other)
        assert await numbers.do(Queue.take) == []


async def test_a_client_of_another_release_gets_no_converted_results(servers):
    """Its annotations would turn None into "None", and 0.5 into 0."""

    class Older:
        @command
        def divide(self, by: int) -> str:
            raise NotImplementedError

        def inverse(self) -> int:
            raise NotImplementedError

    await servers.start("a")
    async with quorum.connect([servers.at["a"]]) as client:
        await client.do(App.add, 4)
        with pytest.raises(quorum.errors.AppliedWithoutResult, match="None would arrive as 'None'"):
            await client.do(Older.divide, 2)
        with pytest.raises(TypeError, match=r"0\.5 would arrive as 0"):
            await client.read(Older.inverse)


async def test_a_client_is_silent_between_calls_in_the_master_of_uwsgi(servers, monkeypatch):
    """A worker hangs if it is forked while a keepalive has the interpreter's lock."""
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(worker_id=lambda: 0))
    await servers.start("a")
    async with quorum.connect([servers.at["a"]]) as client:
        await client.do(App.add, 1)
        await until(lambda: not servers.links["a"].clients._connections)
        assert client._shared.driver._core.output.deadline == inf, "no timer may wake the client"
        assert await client.do(App.add, 1) == 2


async def test_a_client_upgrades_the_cluster(servers):
    """A follower accepts the request, too."""
    await servers.start("abc")
    follower = min({*"abc"} - {await servers.replicas["a"].server.wait_leader()})
    async with quorum.connect([servers.at[follower]]) as client:
        await client.upgrade(2)
        await client.do(App.reset)


async def test_commands_and_watches_survive_the_loss_of_the_only_known_server(servers, nursery):
    """It is the leader, and stops with commands in flight. Each is applied once."""
    await servers.start("abc")
    leader = await servers.replicas["a"].server.wait_leader()
    results, seen = [], []

    async def add():
        for _ in range(10):
            results.append(await client.do(App.add, 1))
            if len(results) == 35:
                servers.scopes[leader].cancel()

    async with quorum.connect([servers.at[leader]]) as client, trio.open_nursery() as tasks:
        for _ in range(10):
            tasks.start_soon(add)
        async for total in client.watch(App.get):
            seen.append(total)
            if total >= 100:
                break

    assert sorted(results) == list(range(1, 101))
    assert seen == sorted(set(seen))
    with pytest.raises(quorum.Stopped, match="client is closed"):
        await client.read(App.get)


@pytest.mark.long
async def test_a_request_whose_reply_is_lost_takes_effect_once(servers, monkeypatch):
    """Every command and change is carried out, loses its connection, and is then retried."""
    await servers.start("a")
    perform, cut = service.Service._perform, []

    async def lossy(self, request, *more):
        result = await perform(self, request, *more)
        if request[0] in ("open_session", "propose", "change") and request[:4] not in cut:
            cut.append(request[:4])
            raise quorum.errors.ProtocolError("cut by the test")
        return result

    monkeypatch.setattr(service.Service, "_perform", lossy)
    async with quorum.connect(servers.at["a"]) as client:
        assert [await client.do(App.add, 1) for _ in range(3)] == [1, 2, 3]
        await client.add_member("d", servers.at["d"])
        assert (await client.status()).members.learners == ("d",)


async def test_a_new_member_needs_an_address_of_its_own(servers):
    """It would stay a learner forever. Only the successor of a member may take its address."""
    await servers.start("a")
    async with quorum.connect(servers.at["a"]) as client:
        for address in (servers.at["a"], "0.0.0.0:7000", "[::]:7000"):
            with pytest.raises(ValueError, match=r"is the address of|cannot dial"):
                await client.add_member("d", address)
        await client.add_member("d", servers.at["d"])
        await client.replace_member("d", "b", servers.at["d"])
        assert (await client.status()).members.learners == ("b",)


@pytest.mark.usefixtures("one_old_server")
async def test_mistakes_of_a_client_stop_no_server(servers):
    """In the log an unknown command or argument would stop all of them."""

    class Other:
        @command
        def add(self, text: str) -> None: ...

    await servers.start("a")
    async with quorum.connect(servers.at["a"]) as client:
        with pytest.raises(TypeError, match="App has no command 'put', but a field has: use `part"):
            await client.do(Dict.put, "a", 1)
        with pytest.raises(TypeError, match="cannot read the arguments of add"):
            await client.do(Other.add, "one")
        with pytest.raises(quorum.CommandFailed, match="by zero"):
            await client.do(App.divide, 0)
        with pytest.raises(quorum.CommandFailed, match="by zero"):
            await client.read(App.inverse)
        with pytest.raises(TypeError, match="pass a public method"):
            await client.read(lambda app: app.total)
        with pytest.raises(TypeError, match="has no method"):
            await client.part(lambda app: app.total).read(Counter.get)
        with pytest.raises(TypeError, match="is a command"):
            await client._request("watch", encode(App.add, 1), b"")
        for message in (frame(b"text"), protocol.pack(1, "unknown"), protocol.pack(-1, "status")):
            async with await trio.open_tcp_stream("127.0.0.1", servers.ports["a"]) as raw:
                await raw.send_all(PREFIX + MAGIC + message)
                with suppress(trio.BrokenResourceError):
                    assert not any(b"".join([data async for data in raw]))  # keepalives at most
        assert await client.read(App.get) == 0


async def test_a_client_with_the_type_gets_typed_values(servers):
    """Both ends fill in the type variables of a generic part."""
    await servers.start("a")
    async with quorum.connect(servers.at["a"], App) as client:
        jobs = client.part(lambda app: app.jobs)
        await jobs.do(Dict.put, (1, 2), Job(3))
        assert await jobs.read(Dict.get, (1, 2)) == Job(3)


async def test_a_minority_answers_no_read_and_names_the_missing_voters(servers):
    """The error has the reason of each server."""
    await servers.start("abc")
    async with quorum.connect(servers.at["a"], timeout=1.0) as client:
        await servers.replicas["a"].do(App.add, 1)
        for name in "bc":
            servers.scopes[name].cancel()
        server = servers.replicas["a"].server
        while server.leader or len(server.statistics().silent) < 2:  # noqa: ASYNC110
            await trio.sleep(0.05)
        with pytest.raises(quorum.Unavailable, match=r"majority.* no answer from b, c"):
            await client.read(App.get)


@pytest.mark.long
async def test_a_client_stays_with_its_cluster(servers):
    """Its session would mean another client's in another cluster."""
    for name in "ab":
        await servers.start(name)
        await servers.replicas[name].do(App.add, 1)
    async with quorum.connect([servers.at["a"], servers.at["b"]], timeout=2.5) as client:
        await client.do(App.add, 1)
        servers.scopes[(await client.status()).leader].cancel()
        while current_connection(client):  # noqa: ASYNC110 - a request to it would be in doubt
            await trio.sleep(0.01)
        with pytest.raises(quorum.Unavailable, match="not a member of the cluster with ID"):
            await client.do(App.add, 1)


async def test_an_unpinned_client_follows_a_cluster_that_was_rebuilt(servers):
    """It is told once, as after a recovery."""
    await servers.start("a")
    found = [servers.at["a"]]
    async with quorum.connect(lambda: found, pin_cluster=False) as client:
        await client.do(App.add, 5)
        await servers.start("b")
        first, found[:] = current_connection(client), [servers.at["b"]]
        servers.scopes["a"].cancel()
        await until(lambda: current_connection(client) is not first)
        with pytest.raises(quorum.ClusterRecovered):
            await client.read(App.get)
        assert 1 == await client.do(App.add, 1)


@pytest.mark.long
@pytest.mark.parametrize("is_pinned", [False, True])
@pytest.mark.parametrize("first_call", ["do", "read"])
async def test_a_client_that_connects_before_the_first_election_notices_another_cluster(
    servers, monkeypatch, first_call, is_pinned
):
    """The cluster had no ID at the handshake. Many clients wait, so the server caches its reply."""
    monkeypatch.setattr(service_health, "HELLO_CACHE_CLIENTS_MIN", 0)
    monkeypatch.setattr(service_health, "HELLO_CACHE_SECONDS", inf)
    # A periodic check would learn the ID by chance, and so hide the race.
    monkeypatch.setattr("quorum._client.core.output.CHECK_SECONDS", 600)
    await servers.start("a", voters="ab")
    await servers.start("c")
    await servers.replicas["c"].do(App.add, 1)
    found = [servers.at["a"]]
    async with quorum.connect(lambda: found, pin_cluster=is_pinned, timeout=5) as client:
        assert await client.read_stale(App.get) == 0
        await servers.start("b", voters="ab")
        await servers.replicas["a"].do(App.add, 1)
        await (client.do(App.add, 5) if first_call == "do" else client.read(App.get))
        first, found[:] = current_connection(client), [servers.at["c"]]
        for name in "ab":
            servers.scopes[name].cancel()
        await until(lambda: current_connection(client) is not first)

        with pytest.raises(quorum.Unavailable if is_pinned else quorum.ClusterRecovered):
            await client.read(App.get)


async def test_tls_admits_members_and_listed_clients_only(servers, tmp_path):
    """The client checks the server's name, too."""
    issuer = Issuer(tmp_path)
    own = issuer.issue("a")
    await servers.start("a", tls=quorum.Tls(ca=own.ca, cert=own.cert, key=own.key, clients=["app"]))

    async def read(tls, name="a", seconds=0.3):
        async with quorum.connect(f"{name}={servers.at['a']}", tls=tls, timeout=seconds) as client:
            return await client.read(App.get)

    assert await read(own, seconds=30) == await read(issuer.issue_client("app"), seconds=30) == 0
    for tls, name, why in (
        (issuer.issue_client("other"), "a", "add its name to `clients`"),
        (issuer.issue_client("app", authority=issuer.foreign), "a", "TLS"),
        (None, "a", "TLS"),
        (own, "b", "not for b"),
    ):
        with pytest.raises(quorum.Unavailable, match=why):
            await read(tls, name)


@pytest.mark.long
async def test_the_command_line_changes_members_through_any_server(servers, capsys):
    """This includes the server that is being removed."""
    await servers.start("abc")
    await servers.start("d", join=True)

    async def run(through, *arguments):
        return await trio.to_thread.run_sync(main, ["members", servers.at[through], *arguments])

    assert await run("a", "transfer", "b") == 0
    assert await run("c", "replace", "c", "d", servers.at["d"]) == 0
    async with quorum.connect(servers.at["a"]) as client:
        with trio.fail_after(30):  # the command only starts it: c leaves when d has caught up
            while "c" in (await client.status()).members.everyone:  # noqa: ASYNC110 - no event
                await trio.sleep(0.05)
    assert await run("a", "remove", "x") == 1
    assert "must be one of them" in capsys.readouterr().err
    assert await run("a", "replace", "b", "d", servers.at["d"]) == 1
    assert "`quorum members SERVERS remove b`" in capsys.readouterr().err
    assert await run("d", "list") == 0
    assert [line[0] for line in capsys.readouterr().out.splitlines()] == ["a", "b", "d"]
    assert await run("a", "add", "e", "127.0.0.1:1") == 0
    assert capsys.readouterr().out.startswith("Started. Stop no server until e votes.")


@pytest.mark.long
async def test_threads_and_asyncio_watch_a_key_expire_and_hold_a_lock(servers, monkeypatch):
    """The watch outlasts several polls. Neither client uses a `with` block."""
    monkeypatch.setattr(protocol, "LONG_POLL_SECONDS", 0.05)
    await servers.start("a")

    def in_thread():
        client = blocking.connect(servers.at["a"]).open()
        leases = client.part(lambda app: app.leases)
        with pytest.raises(ChangesLost, match="another cluster"):
            next(Changes(leases, after=50))
        change = next(Changes(leases, after=leases.do(Leases.put, "k", "v", 0.2)))
        lock = client.part(lambda app: app.lock)
        with hold(lock):
            assert not lock.read(Lock.is_free)
        client.close()
        return change, asyncio.run(in_asyncio())

    async def in_asyncio():
        client = await aio.connect(servers.at["a"]).open()
        leases = client.part(lambda app: app.leases)
        change = await anext(Changes(leases, after=await leases.do(Leases.put, "k", "v", 0.2)))
        lock = client.part(lambda app: app.lock)
        async with hold(lock):
            assert not await lock.read(Lock.is_free)
        await client.close()
        return change

    expected = Change(2, "expired", "k", "v"), Change(4, "expired", "k", "v")
    assert await trio.to_thread.run_sync(in_thread) == expected


async def test_a_client_removes_the_former_leader_although_a_voter_answers_late(servers):
    """The new leader commits with the former one, before it has heard from the distant voter."""
    await servers.start("abc")
    async with quorum.connect(list(servers.at.values())[:3]) as client:
        await client.do(App.add, 1)
        old = (await client.status()).leader
        assert old is not None
        new, distant = sorted({*"abc"} - {old})
        links = servers.links[distant]
        send = links.send

        async def send_later(sends):
            await trio.sleep(CONFIG.election_timeout / 4)
            send(sends)

        async with trio.open_nursery() as nursery:
            links.send = lambda sends: nursery.start_soon(send_later, list(sends))
            await client.transfer_leadership(new)
            await client.remove_member(old)
            links.send = send
        assert old not in (await client.status()).members.voters
