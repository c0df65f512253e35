"""`leading` is called in the same way in trio, asyncio and threads."""

import asyncio
import gc
import os
import queue
import time
import weakref
from contextlib import closing, suppress

import pytest
import trio

from quorum import Config, aio, blocking
from quorum.batteries import LeaseLost, Lock, Queue, hold, leading, wait_item
from quorum.batteries import _election as election
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, open_replica
from quorum.testing import open_cluster

in_both_loops = pytest.mark.parametrize(
    ("run", "loop", "open_replica"),
    [(trio.run, trio, open_replica), (lambda main: asyncio.run(main()), asyncio, aio.open_replica)],
    ids=["trio", "asyncio"],
)


def alone():
    storage = MemoryStorage(members=Members(voters=("ann",)))
    config = Config(campaign_at_start=True)
    return {"storage": storage, "links": MemoryNetwork().link("ann"), "config": config}


def failures(caplog):
    return [type(record.exc_info[1]) for record in caplog.records if record.event == "job_failed"]


@pytest.fixture
def short_pause(monkeypatch):
    monkeypatch.setattr(election, "RESTART_SECONDS", 0.01)


@in_both_loops
def test_leading_restarts_a_failed_job_and_stops_it_on_exit(
    run, loop, open_replica, caplog, short_pause
):
    """The second run has a higher token, and has ended when the block has."""
    tokens = []

    async def main():
        is_running = loop.Event()

        async def job(token):
            tokens.append(token)
            if len(tokens) == 1:
                raise KeyError
            is_running.set()
            try:
                await loop.Event().wait()
            finally:
                tokens.append(None)

        async with open_replica("ann", Lock(), **alone()) as lock:
            async with leading(lock, job):
                await is_running.wait()
            assert [None] == tokens[2:]
            assert await lock.read(Lock.is_free)

    run(main)
    assert tokens[0] < tokens[1]
    assert [KeyError] == failures(caplog)


@pytest.mark.long
async def test_a_job_that_returns_runs_once_for_each_holder(autojump_clock):
    """The other server runs it only after the holder is cut off."""
    tokens = []

    async def job(token):
        tokens.append(token)

    async with (
        open_cluster(Lock) as cluster,
        leading(cluster.replicas["n1"], job),
        leading(cluster.replicas["n2"], job),
    ):
        await trio.sleep(40)
        assert 1 == len(tokens)
        cluster.network.isolate(await cluster.replicas["n3"].read_stale(lambda lock: lock.holder))
        await trio.sleep(40)
        assert 2 == len(tokens)
        cluster.network.heal()


@pytest.mark.parametrize("instead", [None, KeyError])
def test_an_asyncio_job_that_swallows_its_cancellation_does_not_block_exit(instead):
    """It returns, or raises another error."""

    async def main():
        is_running = asyncio.Event()

        async def job(_token):
            is_running.set()
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            if instead:
                raise instead

        async with aio.open_replica("ann", Lock(), **alone()) as lock:
            async with leading(lock, job):
                await is_running.wait()
            assert await lock.read(Lock.is_free)

    asyncio.run(main())


def test_an_asyncio_job_that_awaits_a_cancelled_task_has_failed(caplog, short_pause):
    """Its `CancelledError` must not end the election silently."""

    async def main():
        runs = asyncio.Queue()

        async def job(token):
            runs.put_nowait(token)
            (future := asyncio.Future()).cancel()
            await future

        async with aio.open_replica("ann", Lock(), **alone()) as lock, leading(lock, job):
            assert await runs.get() < await asyncio.wait_for(runs.get(), 60)

    asyncio.run(main())
    assert RuntimeError in failures(caplog)


async def fail_in_a_task_group():
    """Before Python 3.13, this leaves the calling task marked as cancelled."""

    async def fail():
        raise KeyError

    async with asyncio.TaskGroup() as group:
        group.create_task(fail())


@pytest.mark.parametrize("is_handled", [False, True])
def test_a_failed_task_group_does_not_end_the_election(is_handled, short_pause):
    """The job runs again after its failure, or after it has lost the lock."""

    async def main():
        runs = asyncio.Queue()

        async def job(token):
            runs.put_nowait(token)
            with suppress(*[ExceptionGroup] * is_handled):
                await fail_in_a_task_group()
            token.end()

        async with aio.open_replica("ann", Lock(), **alone()) as lock, leading(lock, job, ttl=3):
            assert await runs.get() < await asyncio.wait_for(runs.get(), 60)

    asyncio.run(main())


def test_a_block_that_has_handled_a_failed_task_group_ends_normally():
    """Neither the lock nor the server takes it for a cancellation."""

    async def main():
        async with aio.open_replica("ann", Lock(), **alone()) as lock, hold(lock):
            with suppress(ExceptionGroup):
                await fail_in_a_task_group()

    asyncio.run(main())


def test_exiting_leading_waits_for_the_job_even_when_cancelled():
    """A timeout may end just then, and anyio cancels repeatedly."""

    async def main():
        is_running, block = asyncio.Event(), asyncio.current_task()

        async def job(_token):
            is_running.set()
            try:
                await asyncio.Event().wait()
            finally:
                block.cancel()
                await asyncio.sleep(0.05)

        async with aio.open_replica("ann", Lock(), **alone()) as lock:
            with pytest.raises(asyncio.CancelledError):
                async with leading(lock, job):
                    await is_running.wait()
            assert await lock.read(Lock.is_free)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("error", "logged"),
    [(KeyError, KeyError), (SystemExit, RuntimeError), (asyncio.CancelledError, RuntimeError)],
)
def test_a_thread_leads_until_its_token_is_invalidated(error, logged, caplog, short_pause):
    """A failed job is restarted. The end of the block waits for the thread, and is no failure."""
    events, tokens = queue.Queue(), []

    def job(token):
        tokens.append(token)
        if len(tokens) == 1:
            raise error
        events.put("running")
        try:
            while True:
                token.check()
                time.sleep(0.01)
        finally:
            events.put("ended")

    with blocking.open_replica("ann", Lock(), **alone()) as lock:
        with leading(lock, job):
            assert "running" == events.get(timeout=60)
        assert "ended" == events.get_nowait()
        with hold(lock) as token:
            tokens.append(token)

    assert tokens[0] < tokens[1] < tokens[2]
    assert [logged] == failures(caplog)
    assert "lease_lost" not in {record.event for record in caplog.records}


@pytest.mark.long
async def test_a_cancelled_job_keeps_the_lock_until_it_has_ended(autojump_clock):
    """Its last step takes several leases, as that of a thread may. Its token has ended at once."""
    events: list[object] = []
    is_running = trio.Event()

    async def slow(token):
        is_running.set()
        with trio.CancelScope(shield=True):
            await trio.sleep(60)
        events.append(("slow", token.seconds_left()))

    async def successor():
        async with hold(cluster.replicas["n2"]):
            events.append("successor")

    async with (
        open_cluster(Lock) as cluster,
        trio.open_nursery() as nursery,
        leading(cluster.replicas["n1"], slow),
    ):
        await is_running.wait()
        nursery.start_soon(successor)

    assert [("slow", 0), "successor"] == events


def test_a_thread_leads_from_open_to_close():
    """Flask and Django have no block for it, and may keep no reference."""
    tokens = queue.Queue()
    with blocking.open_replica("ann", Lock(), **alone()) as lock:
        opening = leading(lock, tokens.put)
        opening.open()
        tokens.get(timeout=60).check()
        opening.close()
        assert lock.read(Lock.is_free)

        opening = leading(lock, tokens.put)
        opening.open()
        dropped = weakref.ref(opening)
        del opening
        gc.collect()
        tokens.get(timeout=60).check()
        dropped().close()


def test_asyncio_leads_from_open_to_close():
    """The hooks for start and stop may run in different tasks."""

    async def main():
        tokens = asyncio.Queue()
        async with aio.open_replica("ann", Lock(), **alone()) as lock:
            opening = leading(lock, tokens.put)
            await asyncio.create_task(opening.open())
            (await tokens.get()).check()
            await opening.close()
            assert await lock.read(Lock.is_free)

    asyncio.run(main())


@pytest.mark.parametrize("is_direct", [True, False])
def test_an_asyncio_job_may_close_its_own_election(is_direct):
    """The job is cancelled in that call, even if another task makes it on the job's behalf."""

    async def main():
        has_ended = asyncio.Event()

        async def job(_token):
            with pytest.raises(asyncio.CancelledError):
                await (opening.close() if is_direct else asyncio.wait_for(opening.close(), 60))
            has_ended.set()

        async with aio.open_replica("ann", Lock(), **alone()) as lock:
            opening = leading(lock, job)
            await opening.open()
            await asyncio.wait_for(has_ended.wait(), 60)
            await opening.close()
            assert await lock.read(Lock.is_free)

    asyncio.run(main())


def test_a_job_thread_may_not_close_its_own_election_or_server():
    """Both wait for that thread. They stay open, and another thread can close them."""
    errors = queue.Queue()

    def job(_token):
        for resource in (opening, server):
            try:
                resource.close()
            except RuntimeError as error:
                errors.put(str(error))

    server = blocking.open_replica("ann", Lock(), **alone())
    lock = server.open()
    opening = leading(lock, job)
    with closing(server):
        opening.open()
        assert all("from another thread" in errors.get(timeout=60) for _ in range(2))
        assert not lock.read(Lock.is_free)
        opening.close()
        assert lock.read(Lock.is_free)


def test_the_token_of_a_failed_attempt_holds_no_lock():
    """`acquire` returns 0 then, which is also the token of a free lock."""
    with blocking.open_replica("ann", Lock(), **alone()) as lock:
        assert not lock.do(Lock.renew, 0, 15.0)
        assert not lock.do(Lock.release, 0)


def test_a_thread_refuses_an_async_job(caplog, short_pause):
    """The job would never run."""
    calls = queue.Queue()

    def job(token):
        calls.put(token)
        return asyncio.sleep(0)

    with blocking.open_replica("ann", Lock(), **alone()) as lock, leading(lock, job):
        assert calls.get(timeout=60) < calls.get(timeout=60)

    assert TypeError in failures(caplog)
    assert "quorum.aio" in caplog.text


def test_the_error_of_a_job_that_has_released_its_own_lock_is_logged(caplog, short_pause):
    """The loss of the lock must not hide the error."""

    async def main():
        runs = asyncio.Queue()

        async def job(token):
            runs.put_nowait(token)
            await lock.do(Lock.release, int(token))
            raise KeyError

        async with aio.open_replica("ann", Lock(), **alone()) as lock, leading(lock, job):
            assert await runs.get() < await asyncio.wait_for(runs.get(), 60)

    asyncio.run(main())
    assert KeyError in failures(caplog)


def test_asyncio_refuses_entering_one_lock_context_twice():
    """It may be mistaken for an `asyncio.Lock`. The first block and the server continue."""

    async def main():
        async with aio.open_replica("ann", Lock(), **alone()) as lock:
            shared = hold(lock)
            async with shared as token:
                with pytest.raises(RuntimeError, match="entered before"):
                    await asyncio.create_task(shared.__aenter__())
                assert token == await lock.read(lambda it: it.token)
                token.check()
            assert await lock.read(Lock.is_free)

    asyncio.run(main())


def test_a_thread_waits_for_an_item():
    """A wait that times out takes nothing."""
    with blocking.open_replica("ann", Queue[int](), **alone()) as items:
        with pytest.raises(TimeoutError), blocking.fail_after(0.05):
            wait_item(items)
        items.do(Queue.put, 0)
        assert 0 == wait_item(items)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system cannot fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
def test_a_token_is_not_valid_in_a_forked_process():
    """The child would not learn that its parent has released the lock."""
    with blocking.open_replica("ann", Lock(), **alone()) as lock, hold(lock, ttl=60) as token:
        if not (child := os.fork()):
            try:
                token.check()
            except LeaseLost:
                os._exit(0)
            finally:
                os._exit(1)
        assert 0 == os.waitpid(child, 0)[1]
        token.check()
