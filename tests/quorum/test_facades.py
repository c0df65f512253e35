"""Tests of quorum.aio and quorum.blocking: servers for programs that do not use trio."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
from contextlib import AsyncExitStack, ExitStack, suppress
from textwrap import dedent

import pytest
from attrs import define, field

import quorum
from quorum import CommandFailed, Config, Indeterminate, Stopped, aio, batteries, blocking, command
from quorum.errors import AppliedWithoutResult, MachineFailed
from quorum.lowlevel import CommandMachine, Members, MemoryNetwork, MemoryStorage, Sessions

NAMES = ("ann", "bob", "cem")
TEST_TIMEOUT = 60.0


class Counter(CommandMachine):
    """A counter that fails on request."""

    def __init__(self):
        self.total = 0

    def command(self, entry):
        self.total += int(entry.payload)
        return self.total

    def apply(self, entries):
        if b"break" in entries.payloads:
            raise OSError("broken")
        return super().apply(entries)

    def snapshot(self):
        return b"%d" % self.total

    def restore(self, snapshot):
        self.total = int(snapshot)


def cluster():
    """Return the arguments for three servers in one process."""
    network, config = MemoryNetwork(), Config(heartbeat=0.02, election_timeout=0.75)
    return {
        name: {
            "name": name,
            "machine": Sessions(Counter()),
            "storage": MemoryStorage(members=Members(voters=NAMES)),
            "links": network.link(name),
            "config": config,
        }
        for name in NAMES
    }


@pytest.mark.long
def test_the_blocking_facade_runs_servers():
    """The names, results and errors are the same as in trio."""
    settings = cluster()
    with ExitStack() as stack:
        servers = {
            name: stack.enter_context(blocking.open_server(**options))
            for name, options in settings.items()
        }
        leader = servers[servers["ann"].wait_leader()]
        assert (True, leader.name, leader.name) == (leader.is_leader, leader.name, leader.leader)
        assert [40, 42] == [leader.propose(b"40"), leader.propose_many([b"2"])[0]]
        with pytest.raises(CommandFailed):
            leader.propose(b"x")
        with pytest.raises(ValueError, match="command_bytes_max"):
            leader.propose(bytes(1 << 24))
        servers["cem"].read_barrier()
        assert 42 == servers["cem"].read_stale(lambda: settings["cem"]["machine"].machine.total)
        assert leader.term == leader.statistics().term
        with blocking.fail_after(0.01), pytest.raises(TimeoutError):
            leader.wait_applied(10**9)
    with pytest.raises(Stopped):
        leader.propose(b"1")
    assert "Replicate commands" in str(blocking.Server.propose_many.__doc__)


def test_the_asyncio_facade_runs_servers():
    """The names, results and errors are the same as in trio."""

    async def main():
        settings = cluster()
        async with asyncio.timeout(TEST_TIMEOUT), AsyncExitStack() as stack:
            servers = {
                name: await stack.enter_async_context(aio.open_server(**options))
                for name, options in settings.items()
            }
            leader = servers[await servers["ann"].wait_leader()]
            totals = await asyncio.gather(*(leader.propose(b"1") for _ in range(300)))
            assert list(range(1, 301)) == totals
            with pytest.raises(CommandFailed):
                await leader.propose(b"x")
            await servers["cem"].read_barrier()
            assert 300 == await servers["cem"].read_stale(
                lambda: settings["cem"]["machine"].machine.total
            )
            assert leader.term == (await leader.statistics()).term
        with pytest.raises(Stopped):
            await leader.propose(b"1")

    asyncio.run(main())


@pytest.mark.long
def test_a_server_that_fails_cancels_its_block_in_asyncio():
    """The block raises the server's error, as in trio."""

    async def main():
        settings = cluster()["ann"]
        settings["storage"] = MemoryStorage(members=Members(voters=("ann",)))
        async with aio.open_server(**settings) as server:
            await server.wait_leader()
            with pytest.raises(Indeterminate):
                await server.propose(b"break")
            await asyncio.sleep(TEST_TIMEOUT)

    with pytest.raises(MachineFailed, match="broken"):
        asyncio.run(main())


@define
class Tally:
    """A replicated object."""

    total: int = 0

    @command
    def add(self, number: int) -> int:
        self.total += number
        return self.total

    @command
    def count(self) -> bytes:
        self.total += 1
        return bytes(1 << 24)


@define
class Office:
    """A replicated object that has another one as a part."""

    tally: Tally = field(factory=Tally)


def alone():
    """Return the arguments for a single-server cluster."""
    settings = cluster()["ann"]
    settings["storage"] = MemoryStorage(members=Members(voters=("ann",)))
    del settings["machine"]
    return settings


def test_the_blocking_facade_runs_replicated_objects():
    """Parts and watches work, and a watcher that timed out misses no change."""
    with blocking.open_replica(state=Office(), **alone()) as office:
        tally = office.part(lambda office: office.tally)
        totals = tally.watch(lambda tally: tally.total)
        assert 0 == next(totals)
        for total in (1, 2, 3):
            with blocking.fail_after(0.001), suppress(TimeoutError):
                next(totals)
            assert total == tally.do(Tally.add, 1)
            assert total == next(totals)
        assert (
            3
            == tally.read(lambda tally: tally.total)
            == tally.read_stale(lambda tally: tally.total)
        )
        with pytest.raises(AppliedWithoutResult):
            tally.do(Tally.count)
        assert office.server.is_leader


def test_the_asyncio_facade_runs_replicated_objects():
    """Parts and watches work, and a watcher that timed out misses no change."""

    async def main():
        async with (
            asyncio.timeout(TEST_TIMEOUT),
            aio.open_replica(state=Office(), **alone()) as office,
        ):
            tally = office.part(lambda office: office.tally)
            totals = tally.watch(lambda tally: tally.total)
            assert 0 == await anext(totals)
            for total in (1, 2, 3):
                with suppress(TimeoutError):
                    await asyncio.wait_for(anext(totals), 0.001)
                assert total == await tally.do(Tally.add, 1)
                assert total == await anext(totals)
            assert 3 == await tally.read(lambda tally: tally.total)
            assert 3 == await tally.read_stale(lambda tally: tally.total)
            with pytest.raises(AppliedWithoutResult):
                await tally.do(Tally.count)
            assert office.server.is_leader

    asyncio.run(main())


@pytest.mark.parametrize("facades", [aio, blocking], ids=["aio", "blocking"])
def test_the_facades_expose_every_method(facades):
    """Every method of a server, a session and a replicated object is there."""
    for original in (quorum.Server, quorum.Replica):
        names = {name for name in dir(original) if not name.startswith("_")}
        names -= {"submit", "publish_lease"}  # their callbacks run within the server's loop
        names -= {"attach", "serve_client"}  # for a library that drives a replica in trio
        assert names <= set(dir(getattr(facades, original.__name__)))


PROGRAM = """
    import asyncio, contextlib, os, signal, sys, trio
    from quorum import *
    from quorum import aio, blocking
    from quorum.errors import *
    from quorum.lowlevel import *

    class Null(StateMachine):
        def apply(self, entries): return [None] * len(entries)
        def snapshot(self): return b""
        def restore(self, snapshot): pass

    class Storage(MemoryStorage):
        async def close(self):
            await super().close()
            print("closed", os.getpid() == main, flush=True)

    def settings():
        storage = Storage(members=Members(voters=("a",)))
        config = Config(heartbeat=0.02, election_timeout=0.05)
        return dict(name="a", machine=Null(), storage=storage, links=MemoryNetwork().link("a"),
                    config=config)

    main = os.getpid()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # who began us may ignore it
"""
FORK_WARNING = "ignore:This process:DeprecationWarning"
"""From 3.12 on, Python warns when a process with threads forks, as some of the programs do."""


def run_program(text, *, interrupt=False):
    """Run this after `PROGRAM`, optionally with SIGINT; return its output and status."""
    line = [sys.executable, "-W", "error", "-W", FORK_WARNING, "-c", dedent(PROGRAM) + dedent(text)]
    with subprocess.Popen(
        line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        first = ""
        try:
            if interrupt:
                first = process.stdout.readline()
                process.send_signal(signal.SIGINT)
            output, errors = process.communicate(timeout=TEST_TIMEOUT)
        finally:
            process.kill()
    return first + output, errors.strip().splitlines()[-1:], process.returncode


@pytest.mark.long
def test_ctrl_c_ends_a_thread_that_waits():
    """Its block is left, then the program ends as any other does."""
    text = """
        with blocking.open_server(**settings()) as server:
            print("waits", flush=True)
            server.wait_applied(10**9)
    """
    expected = "waits\nclosed True\n", ["KeyboardInterrupt"], -signal.SIGINT
    assert expected == run_program(text, interrupt=True)


@pytest.mark.long
def test_ctrl_c_ends_asyncio():
    """Its block is left, then the program ends as any other does."""
    text = """
        async def run():
            async with aio.open_server(**settings()) as server:
                print("waits", flush=True)
                await server.wait_applied(10**9)

        asyncio.run(run())
    """
    expected = "waits\nclosed True\n", ["KeyboardInterrupt"], -signal.SIGINT
    assert expected == run_program(text, interrupt=True)


@pytest.mark.long
def test_open_context_managers_exit_with_the_interpreter():
    """Context managers exit in order at interpreter shutdown, so the server stops cleanly."""
    text = """
        @contextlib.asynccontextmanager
        async def guest(server):
            try:
                yield
            finally:
                with trio.CancelScope(shield=True):
                    print("says farewell:", await server.propose(b""), flush=True)

        one = blocking.open_server(**settings())
        server = one.__enter__()
        server.wait_leader()
        two = server.callers.enter(guest(server.inner))
        two.__enter__()

        async def run():
            global other
            other = aio.open_server(**settings())
            await (await other.__aenter__()).wait_leader()

        asyncio.run(run())
        print("ends", flush=True)
    """
    assert ("closed True\nends\nsays farewell: None\nclosed True\n", [], 0) == run_program(text)


@pytest.mark.long
def test_a_server_lasts_as_long_as_anything_that_was_opened_with_it():
    """The program may keep only a part of the value, and drop the context manager."""
    text = """
        import gc
        from quorum.batteries import Dict

        def arguments():
            found = settings()
            del found["machine"]
            return found

        server = blocking.open_replica(state=Dict(), **arguments()).__enter__().server
        gc.collect()
        print("leads:", server.wait_leader(), flush=True)

        async def run():
            part = (await aio.open_replica(state=Dict(), **arguments()).__aenter__()).server
            gc.collect()
            print("leads:", await part.wait_leader(), flush=True)

        asyncio.run(run())
    """
    expected = "leads: a\nleads: a\nclosed True\nclosed True\n"
    assert (expected, [], 0) == run_program(text)


@pytest.mark.long
def test_calls_in_a_forked_process_raise():
    """The child can open its own servers, and the parent continues."""
    text = """
        with blocking.open_server(**settings()) as server:
            server.wait_leader()
            if child := os.fork():
                assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 3
                server.propose(b"")
            else:
                try:
                    server.propose(b"")
                except Stopped as error:
                    print(error, flush=True)
                with blocking.open_server(**settings()) as mine:
                    mine.wait_leader()
                sys.exit(3)
    """
    told = (
        "this process was forked, and its context manager is in the parent process: open another "
        "one here. Nothing was written."
    )
    assert (f"{told}\nclosed False\nclosed True\n", [], 0) == run_program(text)


@pytest.mark.long
def test_a_client_connects_again_in_a_forked_process():
    """Parts and asyncio clients reconnect too. Closing in the child does not affect the parent."""
    text = """
        from attrs import define, field
        import quorum
        from quorum.batteries import Counter

        @define
        class App:
            hits: Counter = field(factory=Counter)

        def in_child(work):
            if not (child := os.fork()):
                work()
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0

        def add_and_close():
            print(hits.do(Counter.add, 1), flush=True)
            in_child(lambda: print(hits.do(Counter.add, 1), flush=True))
            client.close()
            try:
                hits.do(Counter.add, 1)
            except Stopped:
                print("closed", flush=True)

        async def with_asyncio():
            async with aio.connect(links.address) as client:
                add = client.part(lambda app: app.hits).do
                work = lambda: print(asyncio.run(add(Counter.add, 1)), flush=True)
                await asyncio.to_thread(in_child, work)

        links = quorum.lowlevel.TcpLinks("a", "test", bind=("127.0.0.1", 0))
        storage = quorum.lowlevel.MemoryStorage(members=quorum.lowlevel.Members(["a"]))
        with blocking.open_replica("a", App(), storage=storage, links=links):
            client = blocking.connect(links.address).open()
            hits = client.part(lambda app: app.hits)
            print(hits.do(Counter.add, 1), flush=True)
            in_child(add_and_close)
            asyncio.run(with_asyncio())
            print(hits.do(Counter.add, 1), flush=True)
    """
    assert ("1\n2\n3\nclosed\n4\n5\n", [], 0) == run_program(text)


@pytest.mark.long
def test_servers_for_asyncio_and_threads_accept_clients():
    """Their members can then be managed from outside."""
    text = """
        import quorum

        def over_tcp():
            links = quorum.lowlevel.TcpLinks("a", "test", bind=("127.0.0.1", 0))
            return settings() | {"links": links}

        async def run(arguments):
            async with aio.open_server(**arguments) as server:
                aio.accept_clients(server, arguments["links"])
                async with aio.connect(arguments["links"].address) as client:
                    print((await client.status()).leader, flush=True)

        asyncio.run(run(over_tcp()))
        with blocking.open_server(**(arguments := over_tcp())) as server:
            blocking.accept_clients(server, arguments["links"])
            with blocking.connect(arguments["links"].address) as client:
                print(client.status().leader, flush=True)
    """
    assert ("a\nclosed True\na\nclosed True\n", [], 0) == run_program(text)


@pytest.mark.long
def test_an_opened_server_runs_until_it_is_closed():
    """A second `close` has no effect. A server without any reference runs until the exit."""
    text = """
        import gc

        async def run():
            server = await asyncio.create_task(aio.open_server(**settings()).open())
            print("leads:", await server.wait_leader(), flush=True)
            await server.close()
            await server.close()

        asyncio.run(run())
        server = blocking.open_server(**settings()).open()
        server.close()
        server.close()
        blocking.open_server(**settings()).open()
        gc.collect()
        print("ends", flush=True)
    """
    expected = "leads: a\nclosed True\nclosed True\nends\nclosed True\n"
    assert (expected, [], 0) == run_program(text)


def test_other_asyncio_loops_get_their_results():
    """A task of Celery or a synchronous view calls `asyncio.run`, which makes a new loop."""

    async def use(lock):
        async with batteries.hold(lock):
            return await lock.read(batteries.Lock.is_free)

    async def main():
        storage, links = MemoryStorage(members=Members(["ann"])), MemoryNetwork().link("ann")
        async with aio.open_replica("ann", batteries.Lock(), storage=storage, links=links) as lock:
            return [await asyncio.to_thread(asyncio.run, use(lock)) for _ in range(2)]

    assert asyncio.run(main()) == [False, False]


def test_closing_is_harmless_after_the_event_loop_has_exited():
    """The end of `asyncio.run` has closed it already."""
    asyncio.run(asyncio.run(aio.connect("127.0.0.1:1").open()).close())


def test_a_blocking_call_accepts_a_timeout_above_the_system_maximum():
    """Programs write `sys.maxsize` for never."""
    with blocking.fail_after(sys.maxsize), blocking.connect("127.0.0.1:1"):
        pass


@pytest.mark.parametrize("timeout", [None, "5", 0, float("nan")])
def test_an_invalid_timeout_is_refused_before_the_first_call(timeout):
    """It may come from an environment variable."""
    with pytest.raises(quorum.ConfigError, match="timeout is"):
        blocking.connect("127.0.0.1:1", timeout=timeout).open()
