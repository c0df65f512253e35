"""Sessions, locks, semaphores and elections as blocks, against a registry in memory."""

# ruff: noqa: PT012 - the loss of a lock is raised by the end of a block

from __future__ import annotations

from random import Random
from types import SimpleNamespace

import pytest
import trio
from attrs import evolve

from catalog._client import api
from catalog._registry.services.checks import Status
from catalog._registry.services.values import CheckState, Node
from catalog._registry.sessions.part import Sessions
from catalog._registry.steps import DeleteKey, DestroySession, PutKey, RegisterCheck, RegisterNode
from catalog.errors import Indeterminate, LockHeld, NoLeader, Refused, SessionLost
from tests.catalog.registry.steps import health, write
from tests.catalog.stores import Store

JOIN = RegisterNode(Node("n", "10.0.0.1")), health("n", Status.PASSING)


class Catalog(api.Catalog):
    """A registry that answers after a moment, and does not end sessions by itself."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.store = Store()
        self.nursery = nursery
        self.random = Random(1)
        self._wakeup = trio.Event()
        self.down = False
        self.renewals = 0
        self.writes = 0
        self.lose_answers = 0
        """The number of answers to writes that will be lost."""
        self.apply(*JOIN)

    async def _travel(self) -> None:
        await trio.sleep(0.01)
        if self.down:
            raise NoLeader("down")

    async def call(self, _method, /, *_args, **_kwargs):
        await self._travel()
        return SimpleNamespace(name="n")

    async def do(self, command, /, *args, **kwargs):
        await self._travel()
        if command is Sessions.renew:
            self.renewals += 1
            return self.store.do(command, *args, **kwargs)
        self.writes += 1
        self.apply()
        try:
            return self.store.do(command, *args, **kwargs)
        finally:
            if self.lose_answers:
                self.lose_answers -= 1
                raise Indeterminate("lost")

    async def query(self, options, query, /, *args, **kwargs):
        await self._travel()
        with trio.move_on_after(options.wait):
            while options.after and self.store.read(query, *args, **kwargs).index <= options.after:
                await self._wakeup.wait()
        return self.store.read(query, *args, **kwargs)

    def apply(self, *steps):
        write(self.store, *steps, at=trio.current_time())
        self._wakeup.set()
        self._wakeup = trio.Event()

    def entry(self, key):
        return self.store.state.keys.entries.get(key)

    def holder(self, key):
        return "" if (entry := self.entry(key)) is None else entry.session

    def living(self):
        return self.store.read(Sessions.all).value


@pytest.fixture
async def catalog(nursery) -> Catalog:
    """A catalog with one node and nothing else."""
    return Catalog(nursery)


async def test_a_session_lives_as_long_as_its_block(catalog, autojump_clock):
    """It is renewed well within its TTL, and destroyed at the end."""
    async with catalog.session("mine", ttl=9.0) as session:
        await trio.sleep(90)
        (there,) = catalog.living()
        assert (session.id, "n", "mine", 9.0) == (there.id, there.node, there.name, there.ttl)
        assert 27 <= catalog.renewals <= 31

    assert () == catalog.living()


async def test_an_invalidated_session_cancels_its_with_block(catalog, autojump_clock):
    """The owner notices at its next renewal at the latest."""
    begun = trio.current_time()
    with pytest.raises(SessionLost, match="has ended at the servers"):
        async with catalog.session(ttl=9.0) as session:
            catalog.apply(DestroySession(session.id))
            await trio.sleep_forever()

    assert session.lost
    assert trio.current_time() - begun < 4


async def test_without_servers_a_session_is_given_up_after_its_ttl(catalog, autojump_clock):
    """The servers may return before the TTL, and may end the session after it."""
    with pytest.raises(SessionLost, match=r"could not be renewed for 9 s$"):
        async with catalog.session(ttl=9.0):
            await trio.sleep(30)
            begun = trio.current_time()
            catalog.down = True
            await trio.sleep_forever()

    assert 5.9 <= trio.current_time() - begun <= 9.0 + 2.1  # the last renewal was before it


async def test_a_session_lost_to_a_process_pause_reports_the_pause(catalog, autojump_clock):
    """It names the setting that helps."""
    with pytest.raises(SessionLost, match=r"paused or busy.*`ttl=`"):
        async with catalog.session(ttl=9.0):
            await trio.sleep(1)
            autojump_clock.jump(10)
            await trio.sleep_forever()


async def test_a_session_survives_a_short_outage(catalog, autojump_clock):
    """Renewals that fail are repeated."""
    async with catalog.session(ttl=9.0) as session:
        catalog.down = True
        await trio.sleep(8)
        catalog.down = False
        await trio.sleep(8)

    assert not session.lost


async def test_a_lost_session_is_raised_at_the_end_of_the_block(catalog, autojump_clock):
    """A block that ends normally after the loss must still raise."""
    with pytest.raises(SessionLost):
        async with catalog.session() as session:
            session.lose("for a test")

    with pytest.raises(LookupError):
        async with catalog.session() as session:
            session.lose("for a test")
            raise LookupError


async def test_a_session_waits_for_its_node(catalog, nursery, autojump_clock):
    """It waits for a node that is not registered yet, but not for a missing check."""
    catalog.store = Store()

    async def join() -> None:
        await trio.sleep(1)
        catalog.apply(*JOIN)

    nursery.start_soon(join)
    async with catalog.session():
        assert 1 == len(catalog.living())

    with pytest.raises(Refused, match="register it first"):
        async with catalog.session(service_checks=["no-such-check"]):
            pytest.fail("nothing to stand on")


async def test_a_session_that_has_ended_gets_no_lock(catalog, autojump_clock):
    """An attempt to acquire one fails immediately."""
    with pytest.raises(SessionLost, match="has ended at the servers"):
        async with catalog.session() as session:
            catalog.apply(DestroySession(session.id))
            async with session.lock("k"):
                pytest.fail("it stands on nothing")


async def test_a_lock_has_one_holder_and_increasing_fencing_tokens(
    catalog, nursery, autojump_clock
):
    """A waiter acquires the lock when it is released, without a lock-delay."""
    inside, tokens = 0, []

    async def work() -> None:
        nonlocal inside
        async with catalog.lock("k") as held:
            inside += 1
            assert 1 == inside
            assert held.session.id == catalog.holder("k")
            tokens.append(held.token.lock_index)
            await trio.sleep(1)
            inside -= 1

    begun = trio.current_time()
    async with trio.open_nursery() as workers:
        for _ in range(5):
            workers.start_soon(work)

    assert [1, 2, 3, 4, 5] == tokens
    assert 5 <= trio.current_time() - begun < 6
    assert "" == catalog.holder("k")


async def test_waiting_for_a_lock_writes_no_log_entries(catalog, nursery, autojump_clock):
    """A lock that is held for long costs the log no entries."""
    async with catalog.lock("k"):
        writes = catalog.writes
        with trio.move_on_after(500):
            async with catalog.lock("k"):
                pytest.fail("it is held")
        assert catalog.writes - writes <= 3  # its session, and the end of that


async def test_lock_delay_applies_after_a_session_is_lost(catalog, autojump_clock):
    """Its former holder has the lock-delay to notice."""
    with pytest.raises(SessionLost):
        async with catalog.lock("k", lock_delay=20) as held:
            first = held.token
            catalog.apply(DestroySession(held.session.id))
            begun = trio.current_time()
            await trio.sleep_forever()
    async with catalog.lock("k") as held:
        assert 20 <= trio.current_time() - begun <= 23
        assert held.token.lock_index > first.lock_index


async def test_losing_the_key_cancels_the_lock_holder(catalog, autojump_clock):
    """Locks are advisory, so deleting or releasing the key ends the lock."""
    with pytest.raises(SessionLost, match="taken away"):
        async with catalog.lock("k"):
            catalog.apply(DeleteKey("k"))
            await trio.sleep_forever()


async def test_writes_of_other_clients_do_not_end_a_lock(catalog, autojump_clock):
    """Only its holder matters."""
    async with catalog.lock("k", b"mine") as held:
        catalog.apply(PutKey("k", b"theirs"))
        await trio.sleep(1)
        assert not held.lost
        index = await held.write(b"mine again")
        entry = catalog.entry("k")
        assert (b"mine again", index, held.session.id) == (
            entry.value,
            entry.modify_index,
            entry.session,
        )

    assert b"mine again" == catalog.entry("k").value


async def test_nothing_is_written_without_the_lock(catalog, autojump_clock):
    """`write` is refused once another session holds the key."""
    with pytest.raises(SessionLost):
        async with catalog.lock("k", b"mine") as held:
            catalog.apply(DeleteKey("k"))
            await held.write(b"too late")

    assert catalog.entry("k") is None


async def test_a_cancelled_block_releases_its_lock(catalog, autojump_clock):
    """There is no lock-delay, because the holder released the lock itself."""
    for _ in range(3):
        with trio.move_on_after(1):
            async with catalog.lock("k"):
                await trio.sleep_forever()
        assert "" == catalog.holder("k")
        assert () == catalog.living()


async def test_a_cancelled_waiter_leaves_nothing_behind(catalog, autojump_clock):
    """Wherever it is cancelled, the key and the session are free at once."""
    for milliseconds in range(1, 100, 7):
        with trio.move_on_after(milliseconds / 1000):
            async with catalog.lock("k"):
                await trio.sleep_forever()
        with trio.fail_after(0.5):
            async with catalog.lock("k"):
                pass
        assert () == catalog.living()


async def test_a_waiter_survives_an_outage_until_its_session_ends(catalog, nursery, autojump_clock):
    """Requests are retried until the waiter's session is lost."""

    async def hold() -> None:
        async with catalog.lock("k", ttl=100):
            await trio.sleep(10)

    nursery.start_soon(hold)
    await trio.sleep(1)

    async def outage() -> None:
        await trio.sleep(5)
        catalog.down = True
        await trio.sleep(4)
        catalog.down = False

    nursery.start_soon(outage)
    async with catalog.lock("k", ttl=9):
        assert trio.current_time() >= 10


async def test_an_acquisition_is_retried_after_a_lost_answer(catalog, autojump_clock):
    """Acquiring a key again is idempotent."""
    async with catalog.session() as session:
        catalog.lose_answers = 1
        async with session.lock("k") as held:
            assert session.id == catalog.holder("k")
            assert 1 == held.token.lock_index


async def test_a_semaphore_admits_one_holder_per_slot(catalog, autojump_clock):
    """A waiter enters when a holder leaves."""
    inside, most = 0, 0

    async def work() -> None:
        nonlocal inside, most
        async with catalog.semaphore("s", 3):
            inside += 1
            most = max(most, inside)
            await trio.sleep(1)
            inside -= 1

    begun = trio.current_time()
    async with trio.open_nursery() as workers:
        for _ in range(9):
            workers.start_soon(work)

    assert 3 == most
    assert 3 <= trio.current_time() - begun < 4
    with pytest.raises(ValueError, match="slots"):
        async with catalog.semaphore("s", 0):
            pytest.fail("nobody fits")


async def test_an_elected_leader_publishes_its_identity(catalog, autojump_clock):
    """The default value is the agent's name; there is no leader before and after the block."""
    assert await catalog.leader("e") is None
    async with catalog.elected("e"):
        assert b"n" == await catalog.leader("e")
    assert await catalog.leader("e") is None
    async with catalog.elected("e", b"me"):
        assert b"me" == await catalog.leader("e")


async def test_tasks_of_one_session_hold_a_lock_one_after_the_other(catalog, autojump_clock):
    """The servers know the session only, and would let all of them in."""
    inside, tokens = 0, []

    async def work(session) -> None:
        nonlocal inside
        async with session.lock("k") as held:
            inside += 1
            assert 1 == inside
            tokens.append(held.token.lock_index)
            await trio.sleep(1)
            inside -= 1

    begun = trio.current_time()
    async with catalog.session() as session, trio.open_nursery() as workers:
        for _ in range(5):
            workers.start_soon(work, session)
        await trio.sleep(0.1)  # so that the next task is not the first holder
        with trio.move_on_after(0.5):  # a waiter that gives up blocks no other
            await work(session)

    assert [1, 2, 3, 4, 5] == tokens
    assert 5 <= trio.current_time() - begun < 6


async def test_tasks_of_one_session_share_a_semaphore(catalog, autojump_clock):
    """Each has a slot of its own."""
    inside = most = 0

    async def work(session) -> None:
        nonlocal inside, most
        async with session.slot("s", 2):
            inside += 1
            most = max(most, inside)
            await trio.sleep(1)
            inside -= 1

    async with catalog.session() as session, trio.open_nursery() as workers:
        for _ in range(6):
            workers.start_soon(work, session)

    assert 2 == most


@pytest.mark.parametrize("lost", range(4))
async def test_lost_answers_leave_no_slot_occupied(catalog, autojump_clock, lost):
    """This holds for acquisitions and for releases, while the session continues."""
    async with catalog.session() as session:
        for number in range(6):
            catalog.lose_answers = lost if number % 2 else 0
            async with session.slot("s", 2):
                held = [key for key in ("s/0", "s/1") if catalog.holder(key)]
                assert 1 == len(held)
                catalog.lose_answers = 0 if number % 2 else lost
        assert {""} == {catalog.holder(key) for key in ("s/0", "s/1")}


async def test_a_lock_may_depend_on_checks(catalog, autojump_clock):
    """A killed process then loses it sooner than by its TTL."""
    check = CheckState("alive", Status.PASSING)
    catalog.apply(RegisterCheck("n", check))
    with pytest.raises(SessionLost):
        async with catalog.lock("k", service_checks=["alive"], ttl=9.0):
            catalog.apply(RegisterCheck("n", evolve(check, status=Status.CRITICAL)))
            await trio.sleep_forever()


async def test_a_lock_can_be_tried_without_waiting(catalog, autojump_clock):
    """A refused attempt leaves no session behind."""
    async with catalog.lock("k", wait=False) as held:
        for owner in (catalog, held.session):
            with pytest.raises(LockHeld, match="another holder"), trio.fail_after(1):
                async with owner.lock("k", wait=False):
                    pytest.fail("two holders")
        assert [catalog.holder("k")] == [session.id for session in catalog.living()]


async def test_try_lock_fails_fast_in_an_outage(catalog, autojump_clock):
    """Its session survives, and can try again."""
    async with catalog.session("s") as session:
        catalog.down = True
        with pytest.raises(NoLeader):
            async with session.lock("k", wait=False):
                pytest.fail("nobody has granted the lock")
        catalog.down = False
        async with session.lock("k", wait=False):
            assert session.id == catalog.holder("k")


async def test_a_broken_lock_is_reported_on_exit(catalog, autojump_clock):
    """It exits before its watch can tell it. The lock delay then refuses an attempt."""
    with pytest.raises(SessionLost, match="taken away"):
        async with catalog.lock("k") as held:
            catalog.apply(DestroySession(held.session.id))
    with pytest.raises(LockHeld, match="lock delay"):
        async with catalog.lock("k", wait=False):
            pytest.fail("the former holder may still run")


async def test_a_retried_release_is_not_mistaken_for_a_broken_lock(catalog, autojump_clock):
    """The first one was applied, but its response was lost."""
    async with catalog.lock("k") as held:
        catalog.lose_answers = 1
    assert not held.lost
