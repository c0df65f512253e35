"""The catalog from threads and from asyncio: an agent in one thread, its users elsewhere."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterator
from math import inf

import pytest
import trio

from catalog import (
    AgentConfig,
    Catalog,
    Change,
    ChangeKind,
    Indeterminate,
    NoServers,
    ReadOptions,
    Refused,
    Service,
    SessionLost,
    TtlCheck,
    View,
    aio,
    blocking,
    open_catalog,
)
from catalog import __all__ as exported
from catalog.blocking import fail_after, within
from catalog.lowlevel import Registrar
from catalog.parts import Keys
from quorumkit._errors import IN_DOUBT

TEST_TIMEOUT = 30.0


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    """An agent in a thread of its own."""
    ready, addresses = threading.Event(), []
    tokens = []
    over = trio.Event()

    async def serve() -> None:
        async with open_catalog(AgentConfig.dev(bind="127.0.0.1:0")) as agent:
            await agent.wait_leader()
            tokens.append(trio.lowlevel.current_trio_token())
            addresses.append(agent.address)
            ready.set()
            await over.wait()

    thread = threading.Thread(target=trio.run, args=(serve,))
    thread.start()
    assert ready.wait(TEST_TIMEOUT)
    yield addresses[0]
    tokens[0].run_sync_soon(over.set)
    thread.join(TEST_TIMEOUT)


@pytest.fixture
def registry(address) -> Iterator[blocking.Catalog]:
    """A connection to it."""
    with blocking.connect(address) as registry:
        yield registry
        registry.delete("", recurse=True)


def no_thread_stays() -> bool:
    for thread in threading.enumerate():
        if thread.name == "trio":
            thread.join(TEST_TIMEOUT)
    return all(thread.name != "trio" for thread in threading.enumerate())


def test_methods_return_when_they_are_done(registry):
    """They raise the same errors as in trio."""
    index = registry.put("a", b"1", cas=0)
    assert (b"1", index) == (registry.get("a").value, registry.get("a").modify_index)
    assert ("a",) == registry.keys()
    with pytest.raises(Refused):
        registry.put("a", b"2", cas=0)
    assert "Write a key" in str(blocking.Catalog.put.__doc__)


def test_a_service_is_registered_for_a_block(registry):
    """It is deregistered however the block ends."""
    with registry.registered(Service("web", checks=[TtlCheck(30)])):
        registry.heartbeat("web")
        assert 1 == len(registry.lookup("web", healthy=False).instances)
    assert () == registry.lookup("web", healthy=False).instances
    with pytest.raises(ZeroDivisionError), registry.registered(Service("web")):
        raise ZeroDivisionError
    assert () == registry.lookup("web", healthy=False).instances


def test_a_subscription_is_iterated(registry):
    """It yields a view and then changes, and `next` can time out."""
    with registry.subscribe("sub") as sub:
        assert isinstance(next(sub), View)
        with fail_after(0.05), pytest.raises(TimeoutError):
            next(sub)
        with registry.registered(Service("sub")):
            change = next(sub)
            assert isinstance(change, Change)
            assert ["sub"] == [instance.service.id for instance in sub.view.instances]
            assert 0 <= sub.age < TEST_TIMEOUT
    with registry.subscribe_keys("k/") as keys:
        assert () == next(keys)
        registry.put("k/1", b"x")
        assert "k/1" == next(keys).key


def test_threads_call_the_class_and_the_agent(registry):
    """Each kind of call passes on its arguments, also by keyword."""
    index = registry.do(Keys.put, "a", value=b"1")
    assert b"1" == registry.read(Keys.get, key="a").value.value
    assert ("a",) == registry.read_stale(Keys.names, prefix="a").value
    assert index == registry.query(ReadOptions(after=index - 1), Keys.get, key="a").index
    assert registry.call(Registrar.service, service_id="unknown") is None
    names = registry.watch(Keys.names, prefix="b")
    assert () == next(names).value
    registry.put("b", b"2")
    assert ("b",) == next(names).value
    assert names.connected


def test_asyncio_calls_the_class_and_the_agent(address):
    """Each kind of call passes on its arguments, also by keyword."""

    async def main():
        async with asyncio.timeout(TEST_TIMEOUT), aio.connect(address) as registry:
            names = registry.watch(Keys.names, prefix="c")
            assert () == (await anext(names)).value
            index = await registry.do(Keys.put, "c", value=b"1")
            assert ("c",) == (await anext(names)).value
            assert b"1" == (await registry.read(Keys.get, key="c")).value.value
            assert ("c",) == (await registry.read_stale(Keys.names, prefix="c")).value
            changed = await registry.query(ReadOptions(after=index - 1), Keys.get, key="c")
            assert index == changed.index
            assert await registry.call(Registrar.service, service_id="unknown") is None
            await registry.delete("c")

    asyncio.run(main())


def test_a_subscription_stays_current_while_its_thread_does_other_work(registry):
    """Nobody iterates over it. After its block it yields what is left, and ends."""
    with (
        registry.subscribe("idle") as idle,
        registry.registered(Service("idle", tags=["v1"])) as index,
    ):
        deadline = time.monotonic() + TEST_TIMEOUT
        while idle.index < index:
            assert time.monotonic() < deadline
            time.sleep(0.01)
        assert idle.known
        assert 1 == len(idle.lookup(tag="v1").instances)
        assert () == idle.lookup(tag="v2").instances
    with fail_after(TEST_TIMEOUT):
        assert isinstance(list(idle)[0], View)  # noqa: RUF015 - the iteration must end
    assert not idle.connected


def test_asyncio_misses_no_change_of_a_subscription_when_a_wait_is_cancelled(address):
    async def give_up(subscription):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(subscription), 0.02)

    async def main():
        async with asyncio.timeout(TEST_TIMEOUT), aio.connect(address) as registry:
            async with registry.subscribe("late") as late:
                assert () == (await anext(late)).instances
                await give_up(late)
                async with registry.registered(Service("late", tags=["v1"])):
                    assert ChangeKind.ADDED is (await anext(late)).kind
                    assert 1 == len((await late.lookup(tag="v1")).instances)
                assert ChangeKind.REMOVED is (await anext(late)).kind
            async with registry.subscribe_keys("late/") as keys:
                assert () == await anext(keys)
                await give_up(keys)
                await registry.put("late/1", b"x")
                assert "late/1" == (await anext(keys)).key
            await registry.delete("late/1")

    asyncio.run(main())


@pytest.mark.long
def test_a_lock_is_held_by_one_thread_at_a_time(registry):
    """Fencing tokens grow, and a thread that waits too long gets a timeout."""
    inside, tokens = 0, []

    def work() -> None:
        nonlocal inside
        with within(TEST_TIMEOUT, registry.lock("k")) as held:
            inside += 1
            assert 1 == inside
            tokens.append(held.token.lock_index)
            time.sleep(0.02)
            inside -= 1

    workers = [threading.Thread(target=work) for _ in range(5)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join(TEST_TIMEOUT)
    assert [1, 2, 3, 4, 5] == tokens

    with registry.elected("k", b"me") as leading:
        assert b"me" == registry.leader("k")
        leading.write(b"me again")
        with pytest.raises(TimeoutError), within(0.1, registry.lock("k")):
            pytest.fail("it is held")
    assert registry.leader("k") is None
    assert () == registry.sessions()


def test_a_lost_lock_is_reported(registry):
    """`lost`, `check` and the end of the block all report it."""
    with pytest.raises(SessionLost, match="taken away"):  # noqa: PT012, SIM117
        with registry.semaphore("s", 1) as held:
            held.check()
            registry.delete(held.key)
            deadline = time.monotonic() + TEST_TIMEOUT
            while not held.lost and time.monotonic() < deadline:
                time.sleep(0.01)
            with pytest.raises(SessionLost):
                held.check()


def test_a_session_may_hold_several_keys(registry):
    """One renewal keeps all of them."""
    with registry.session("both") as session:
        with session.lock("a") as first, session.lock("b") as second:
            assert first.token.session == second.token.session == session.id
        assert [session.id] == [record.id for record in registry.sessions()]
        assert "" == session.lost
    assert () == registry.sessions()


def test_closing_a_connection_wakes_the_holders_of_its_locks(address):
    """Their locks are left to expire, because the threads may still be working."""
    outcomes, holds = [], threading.Event()

    async def endless_call() -> None:
        holds.set()  # only now is it certain that the connection ends during a call
        await trio.sleep_forever()

    def work(registry: blocking.Catalog) -> None:
        try:
            with registry.lock("shared"):
                registry.callers.run(endless_call)
        except Indeterminate as error:
            outcomes.append(str(error))

    with blocking.connect(address) as registry:
        worker = threading.Thread(target=work, args=(registry,))
        worker.start()
        assert holds.wait(TEST_TIMEOUT)
    worker.join(TEST_TIMEOUT)
    assert [f"its context manager ended during the call. {IN_DOUBT}"] == outcomes
    assert no_thread_stays()
    with pytest.raises(NoServers, match="open another"):
        registry.get("a")
    with pytest.raises(NoServers, match="open another"), registry.lock("shared"):
        pytest.fail("it has ended")

    with blocking.connect(address) as again:
        assert again.get("shared").session


def test_a_holder_learns_that_its_connection_was_closed(address):
    """Nothing renews the lock any more, although the block of another thread goes on."""
    registry = blocking.connect(address).open()
    with pytest.raises(SessionLost, match="closed"), registry.lock("closed") as held:  # noqa: PT012
        registry.callers.opening.close()
        held.check()


def test_a_holder_learns_that_its_ttl_is_over_while_trio_is_busy(registry, monkeypatch):
    """A process that resumes after a pause is in the same situation."""
    is_busy, resume = threading.Event(), threading.Event()

    def keep_busy() -> None:
        is_busy.set()
        resume.wait(TEST_TIMEOUT)

    with pytest.raises(SessionLost), registry.lock("busy") as held, monkeypatch.context() as patch:  # noqa: PT012
        registry.callers.portal.call_soon(keep_busy)
        assert is_busy.wait(TEST_TIMEOUT)
        patch.setattr(held.inner.session, "_now", lambda: inf)  # the tests' clock ignores pauses
        lost = held.lost
        patch.undo()
        resume.set()
    assert "TTL" in lost
    assert lost == held.lost  # a loss is final


def test_a_cancelled_read_is_not_in_doubt(registry):
    """It has changed nothing, and its error says so."""
    index = registry.query(ReadOptions(), Keys.get, "quiet").index
    with fail_after(0.01), pytest.raises(TimeoutError, match="Nothing was written"):
        registry.query(ReadOptions(after=index, wait=300.0), Keys.get, "quiet")


def test_an_unreachable_agent_raises_at_once(unused_address):
    """No thread is left running."""
    with pytest.raises(NoServers), blocking.connect(unused_address):
        pytest.fail("nobody is there")

    assert no_thread_stays()


def test_the_catalog_works_under_asyncio(address):
    """Both plain calls and context managers work."""

    async def main():
        async with asyncio.timeout(TEST_TIMEOUT), aio.connect(address) as registry:
            index = await registry.put("a", b"1", cas=0)
            assert index == (await registry.get("a")).modify_index
            with pytest.raises(Refused):
                await registry.put("a", b"2", cas=0)
            async with registry.subscribe("aio") as updates:
                assert isinstance(await anext(updates), View)
                async with registry.registered(Service("aio")):
                    assert isinstance(await anext(updates), Change)
                    assert ["aio"] == [
                        instance.service.id for instance in (await updates.view).instances
                    ]
                assert await updates.age < TEST_TIMEOUT
            async with registry.session() as session, session.lock("b") as held:
                assert held.token.session == session.id
                assert index < await held.write(b"2")

    asyncio.run(main())


def test_asyncio_is_cancelled_when_it_loses_a_lock(address):
    """As in trio, the block is cancelled and raises the reason."""

    async def main():
        async with aio.connect(address) as registry, registry.lock("lost") as held:
            await registry.delete(held.key)
            await asyncio.sleep(TEST_TIMEOUT)

    with pytest.raises(SessionLost, match="taken away"):
        asyncio.run(main())


@pytest.mark.parametrize("facades", [aio, blocking], ids=["aio", "blocking"])
def test_the_facades_expose_every_method(facades):
    """Every method of a catalog is there."""
    methods = {name for name in dir(Catalog) if name[0].islower()}
    assert methods <= set(dir(facades.Catalog))


def test_the_facades_need_no_import_of_their_own():
    """The guide writes `catalog.aio.open_catalog` after `import catalog`."""
    assert {"aio", "blocking"} <= set(exported)


def test_an_opened_client_or_agent_can_be_closed(address):
    async def use_asyncio(opening):
        opened = await opening.open()
        await opened.close()
        with pytest.raises(NoServers):
            await opened.get("a")

    config = AgentConfig.dev(bind="127.0.0.1:0")
    for opening in (blocking.connect(address), blocking.open_catalog(config)):
        opened = opening.open()
        opened.close()
        with pytest.raises(NoServers):
            opened.get("a")
    asyncio.run(use_asyncio(aio.connect(address)))
    asyncio.run(use_asyncio(aio.open_catalog(config)))
