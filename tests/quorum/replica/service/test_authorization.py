"""A class that checks its callers: what a caller without the right gets, and what it costs."""

import asyncio
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from attrs import define, field

import quorum
from quorum import Call, Denied, Guarded, aio, blocking, caller_of, command, current_call
from quorum._cli.app import main
from quorum._client.client import read_as_json
from quorum._objects.commands import command_of
from quorum._objects.replicated_object import Write
from quorum._replica.service import service
from quorum._replica.service.gate import Authorizer
from quorum._server.server import loop_of, simulate_crash
from quorum.batteries import Lock, Table, hold
from quorum.testing import open_cluster
from tests.quorum.calls.test_slow_calls import parts
from tests.quorum.disk_cluster import until
from tests.quorum.replica.test_watches import Watchers

ROOT, EVA, BO = "the token of root", "the token of eva", "the token of bo"


@define
class Vault(Guarded):
    users: Table[str, str] = field(factory=Table)
    notes: Table[str, str] = field(factory=Table)
    lock: Lock = field(factory=Lock)
    anything: Any = None

    def _is_operator(self, caller: str) -> bool:
        return caller == caller_of(ROOT)

    def _allows(self, call: Call) -> bool:
        if self._is_operator(call.caller):
            return True
        if call.path == ("notes",):
            return bool(call.arguments["key"] == self.users.get(call.caller))
        return call.caller in self.users and call.path != ("users",)

    @command
    def sign(self) -> str:
        self.notes.put("signed", self.name())
        if self.name() == "bo":
            raise Denied("bo may not sign")
        return self.name()

    @command
    def leave(self) -> None:
        self.users.pop(current_call().caller)

    @command
    def fail(self) -> None:
        self.faulty()

    @command
    def spoil(self) -> None:
        self.anything = lambda: None

    def name(self) -> str:
        return self.users[current_call().caller]

    def faulty(self) -> None:
        self.users.scan().misspelled()  # type: ignore[attr-defined]


@define
class ThreadedVault(Vault):
    in_thread = True


def new_vault(kind=Vault):
    return kind(Table({caller_of(EVA): "eva", caller_of(BO): "bo"}))


def notes(vault):
    return vault.notes


@asynccontextmanager
async def open_vault(kind=Vault, directory=None):
    address, options = parts(directory)
    async with (
        quorum.lowlevel.open_replica("a", new_vault(kind), **options) as replica,
        quorum.connect(address, Vault) as client,
    ):
        await replica.part(notes).do(Table.put, "eva", "hello")
        await until(lambda: replica._session.machine.number)
        yield replica, client


@pytest.fixture
def proposals(monkeypatch):
    """All that the servers have been asked to log."""
    found, propose = [], quorum.Server.propose

    def note(server, command):
        found.append(command)
        return propose(server, command)

    monkeypatch.setattr(quorum.Server, "propose", note)
    return found


async def is_denied(call, *args):
    with pytest.raises(Denied, match="may not"):
        await call(*args)


@pytest.mark.parametrize("kind", [Vault, ThreadedVault])
async def test_each_kind_of_call_is_authorized(kind):
    """A replica with a token is treated like a client. The hash of a token is no token."""
    async with open_vault(kind) as callers:
        for vault in callers:
            eva = vault.with_token(EVA)
            assert await eva.do(Vault.sign) == await eva.read(Vault.name) == "eva"
            assert await eva.part(notes).read_stale(Table.get, "eva") == "hello"
            async with hold(eva.part(lambda it: it.lock)):
                pass
            for token in ("", BO, caller_of(EVA)):
                other = vault.with_token(token).part(notes)
                await is_denied(other.do, Table.pop, "eva")
                await is_denied(other.do_or_undo, lambda it: it.do(Table.pop, "eva"), print)
                await is_denied(other.read, Table.get, "eva")
                await is_denied(other.read_stale, Table.get, "eva")
                await is_denied(anext, other.watch(Table.get, "eva"))
            with pytest.raises(TypeError, match="public method"):
                await eva.read(lambda it: it.users)


@pytest.mark.parametrize("has_session", [False, True])
async def test_a_denied_write_costs_no_entry(proposals, has_session):
    """Denied batches cost no entry either, nor does the session of a read-only client."""
    async with open_vault() as (replica, client):
        if has_session:
            await client.with_token(EVA).do(Vault.sign)
        proposals.clear()
        await is_denied(client.do, Vault.sign)
        async with trio.open_nursery() as nursery:
            for vault in (client, replica.with_token("")) * 5:
                nursery.start_soon(is_denied, vault.do, Vault.sign)
        assert proposals == []


async def test_calls_with_different_tokens_share_a_client(proposals):
    """A denial fails no other call. The log gets no token, and no denied argument."""
    async with open_vault() as (_, client), trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(is_denied, client.part(notes).do, Table.put, "eva", "forged")
            nursery.start_soon(client.with_token(EVA).part(notes).do, Table.put, "eva", "true")
    logged = b"".join(proposals)
    assert [logged.count(text) for text in (b"true", b"forged", EVA.encode())] == [5, 0, 0]


async def test_only_an_operator_gets_the_state_or_manages_servers(tmp_path):
    """Permission to call methods is not enough."""
    async with open_vault() as (_, client):
        for other in (client, client.with_token(EVA)):
            await is_denied(read_as_json, other, "")
            await is_denied(other.backup, tmp_path / "backup")
            await is_denied(other.add_member, "b", "127.0.0.1:1")
            await is_denied(other.replace_member, "a", "b", "127.0.0.1:1")
            await is_denied(other.remove_member, "a")
            await is_denied(other.transfer_leadership)
            await is_denied(other.upgrade, 1)
        address, token = client._shared.servers[0], tmp_path / "token"
        token.write_text(ROOT + "\n")
        for words, rest in (
            (["show"], []),
            (["backup", "save"], [str(tmp_path / "backup")]),
            (["members"], ["add", "b", "127.0.0.1:1"]),
        ):
            for options, status in (([], 1), (["--token-file", str(token)], 0)):
                arguments = [*words, *options, address, *rest]
                assert await trio.to_thread.run_sync(main, arguments) == status
        at_the_end = ["members", address, "remove", "b", "--token-file", str(token)]
        assert await trio.to_thread.run_sync(main, at_the_end) == 0


@pytest.mark.parametrize("token", [EVA, ROOT])
async def test_only_an_operator_gets_a_traceback(token):
    """Nobody gets the part of the state that Python attaches to an `AttributeError`."""

    async def check(call, method):
        with pytest.raises(AttributeError) as raised:
            await call(method)
        assert ("Traceback" in str(raised.value.__cause__)) == (token == ROOT)
        assert raised.value.obj is None

    async with open_vault() as (_, client), trio.open_nursery() as batch:
        vault = client.with_token(token)
        await check(vault.read, Vault.faulty)
        await check(vault.do, Vault.fail)
        for _ in range(3):
            batch.start_soon(check, vault.do, Vault.fail)


async def test_the_handshake_does_not_quote_a_value_that_cannot_be_saved():
    """Each client gets it."""
    async with open_vault() as (replica, client):
        await replica.do(Vault.spoil)
        with pytest.raises(quorum.errors.SnapshotFailed):
            await replica.server.take_snapshot()
        await client.status()
        greeting = client._shared.driver._core._pool.current.hello_reply
        assert greeting.why_not_saved == "see the server's log"


async def test_an_authorization_check_that_raises_denies_access(caplog):
    """Only the server's log says why."""
    async with open_vault() as (_, client):
        await is_denied(client.with_token(EVA).part(notes).read, Table.scan)
    assert "KeyError" in caplog.text


async def test_a_command_can_deny_too():
    """Its writes to tables are undone."""
    async with open_vault() as (replica, client):
        await is_denied(client.with_token(BO).do, Vault.sign)
        assert await replica.part(notes).read(Table.get, "signed") is None


@pytest.mark.parametrize("kind", [0, 1], ids=["replica", "client"])
async def test_a_watch_ends_when_its_permission_is_revoked(kind):
    """It does not share the results of an equal watch with another token."""
    async with open_vault() as callers, trio.open_nursery() as nursery:
        root, eva = (callers[kind].with_token(it).part(notes) for it in (ROOT, EVA))
        watchers, watch = Watchers(callers[0], nursery), eva.watch(Table.get, "eva")
        watchers.follow(root.watch(Table.get, "eva"))
        await until(watchers.are_idle)
        assert await anext(watch) == "hello"
        with trio.move_on_after(0.1):
            await anext(watch)
        nursery.start_soon(callers[0].with_token(EVA).do, Vault.leave)
        with trio.fail_after(30):
            await is_denied(anext, watch)
        nursery.cancel_scope.cancel()


async def test_a_lagging_server_enforces_a_revocation(autojump_clock):
    """It has not applied that entry when the call arrives."""
    async with open_cluster(new_vault) as cluster:
        leader = await cluster.leader()
        behind = cluster.replicas[cluster.followers(leader)[0].name]
        await behind.with_token(EVA).do(Vault.sign)
        gate = Authorizer(behind.server, behind._session.machine)
        write = Write((), command_of(Vault.sign), (), {}, caller_of(EVA))
        async with trio.open_nursery() as nursery, loop_of(behind.server).paused():
            await cluster.replicas[leader.name].with_token(EVA).do(Vault.leave)
            nursery.start_soon(is_denied, behind.with_token(EVA).do, Vault.sign)
            nursery.start_soon(is_denied, gate.check_session, write)
            await trio.sleep(0.1)


@define
class Door(Guarded):
    is_locked: bool = False
    visitors: tuple[str, ...] = ()

    def _checks_callers(self) -> bool:
        return self.is_locked

    def _allows(self, call: Call) -> bool:
        return not self.is_locked and call.method is not Door.remove

    @command
    def lock(self) -> None:
        self.is_locked = True

    @command
    def enter(self) -> None:
        self.visitors += (current_call().caller,)

    @command
    def remove(self) -> None:
        pass


async def test_a_class_with_authorization_disabled_needs_no_read_barrier(monkeypatch):
    """It is still asked about each call, and still knows its callers."""
    address, options = parts(None)
    async with (
        quorum.lowlevel.open_replica("a", Door(), **options) as replica,
        quorum.connect(address, Door) as client,
    ):
        await client.do(Door.enter)
        for door in (replica, client):
            await is_denied(door.with_token(EVA).do, Door.remove)
        monkeypatch.setattr(quorum.Server, "read_barrier", lambda _: trio.Event().wait())
        for door in (replica, client):
            await door.with_token(EVA).do(Door.enter)
        assert await replica.read_stale(lambda it: it.visitors[1:]) == (caller_of(EVA),) * 2


async def test_a_lagging_server_denies_writes_once_authorization_is_enabled(autojump_clock):
    """Its write needs no barrier, so it fails in the log."""

    async def enter(door):
        with pytest.raises(Denied, match="just begun to check"):
            await door.with_token(EVA).do(Door.enter)

    async with open_cluster(Door) as cluster:
        leader = await cluster.leader()
        behind = cluster.replicas[cluster.followers(leader)[0].name]
        await behind.with_token(BO).do(Door.enter)
        async with trio.open_nursery() as nursery, loop_of(behind.server).paused():
            await cluster.replicas[leader.name].do(Door.lock)
            nursery.start_soon(enter, behind)
            await trio.sleep(0.1)
        await is_denied(behind.with_token(EVA).do, Door.enter)
        assert await behind.read(lambda it: it.visitors) == (caller_of(BO),)


async def test_a_denied_retry_does_not_claim_that_nothing_was_written(monkeypatch):
    """The first attempt has revoked the caller's own permission, and its reply is lost."""
    write = service.Service._write

    async def lose_reply(*args):
        await write(*args)
        monkeypatch.setattr(service.Service, "_write", write)
        raise quorum.errors.ProtocolError("cut by the test")

    async with open_vault() as (_, client):
        monkeypatch.setattr(service.Service, "_write", lose_reply)
        with pytest.raises(quorum.Indeterminate):
            await client.with_token(EVA).do(Vault.leave)


async def test_a_replay_knows_the_caller_and_does_not_reauthorize(tmp_path, monkeypatch):
    """A later change of the rules must not drop an acknowledged write."""
    async with open_vault(directory=tmp_path) as (replica, client):
        await client.with_token(EVA).do(Vault.sign)
        simulate_crash(replica.server)
    monkeypatch.setattr(Vault, "_allows", lambda *_: False)
    async with open_vault(directory=tmp_path) as (replica, _):
        assert await replica.part(notes).read(Table.get, "signed") == "eva"


def test_a_guarded_field_is_refused():
    """Its authorization check would never be called."""

    @define
    class App:
        vault: Vault = field(factory=Vault)

    with pytest.raises(quorum.ConfigError, match="derive App from"):
        quorum.lowlevel.Replicated(App())


def test_tokens_and_read_staleness_work_in_threads():
    """The facades have their own code paths to the server."""
    address, options = parts()
    with (
        blocking.open_replica("a", new_vault(), **options) as replica,
        blocking.connect(address) as client,
    ):
        for vault in (replica, client):
            assert vault.with_token(EVA).do(Vault.sign) == "eva"
            assert vault.with_token(EVA).read_stale_with_age(Vault.name)[0] == "eva"
            with pytest.raises(Denied):
                vault.with_token("").do(Vault.sign)


def test_tokens_and_read_staleness_work_in_asyncio():
    """The asyncio facade has its own code path to the server."""

    async def check():
        address, options = parts()
        async with (
            aio.open_replica("a", new_vault(), **options) as replica,
            aio.connect(address) as client,
        ):
            for vault in (replica, client):
                assert await vault.with_token(EVA).do(Vault.sign) == "eva"
                assert (await vault.with_token(EVA).read_stale_with_age(Vault.name))[0] == "eva"
                await is_denied(vault.with_token("").do, Vault.sign)

    asyncio.run(check())


@define
class LoggingVault(Vault):
    def _allows(self, call: Call) -> bool:
        quorum.lowlevel.attachment().append((call.method.__name__, call.host))
        return True

    def _allows_operator(self, caller: str, host: str) -> bool:
        quorum.lowlevel.attachment().append(("operator", host))
        return self._is_operator(caller)

    @command
    def surroundings(self) -> tuple[bool, str]:
        return quorum.lowlevel.attachment() is not None, current_call().host


async def test_checks_get_the_host_and_the_attachment_but_commands_do_not():
    """Both differ between servers, so a command that used them would make the replicas differ."""
    address, options = parts(None)
    log: list[tuple[str, str]] = []
    async with (
        quorum.lowlevel.open_replica("a", new_vault(LoggingVault), **options) as replica,
        quorum.connect(address, LoggingVault) as client,
    ):
        replica.attach(log)
        eva = client.with_token(EVA)
        assert (False, "") == await eva.do(LoggingVault.surroundings)
        await eva.read(Vault.name)
        with pytest.raises(Denied):
            await eva.transfer_leadership()

    assert {(name, "127.0.0.1") for name in ("surroundings", "name", "operator")} == set(log)
