"""What the callers do: the same with a replica in a server's process as with a client."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from math import inf
from typing import Any

import trio
from attrs import frozen

from quorum import Client, ClusterRecovered, Indeterminate, Stopped, Unavailable
from quorum.batteries import (
    Changes,
    ChangesLost,
    LeaseLost,
    Leases,
    LockHeld,
    Queue,
    hold,
    keep_alive,
    wait_item,
)
from quorum.errors import MachineFailed, StorageError
from tests.simulation.api.application import NEW, Release
from tests.simulation.api.checks import require
from tests.simulation.api.faults import isolate_holder
from tests.simulation.api.hosts import TIMEOUT
from tests.simulation.api.network import TICK
from tests.simulation.api.world import World
from tests.simulation.settings import draw_seconds

FAILURES = (Stopped, StorageError, MachineFailed)
"""The errors of calls in the process of a server that fails. `Host` checks that it had a reason."""

EXPECTED = (Unavailable, Indeterminate, ClusterRecovered, LeaseLost, LockHeld, *FAILURES)
"""The errors that callers must expect under faults."""

STAMP_SECONDS = 0.001
"""The resolution of cluster time."""


@frozen
class Caller:
    """One task of the application."""

    world: World
    name: str
    shop: Any
    """A `Replica` or a `Client`."""
    release: Release

    async def run(self, actions: Sequence[Action], pause: float) -> None:
        """Perform random actions until the work ends."""
        world = self.world
        while True:
            await trio.sleep(world.random.uniform(0, 2 * pause))
            if not world.is_working:
                return
            await self.perform(world.random.choice(actions))

    async def perform(self, action: Action, seconds: float = inf) -> None:
        """Perform an action, and cancel it after so many seconds."""
        world = self.world
        world.calls += 1
        try:
            with trio.move_on_after(seconds) as scope:
                await action(self)
            world.note(f"{'cancelled' if scope.cancelled_caught else 'call'}: {action.__name__}")
        except EXPECTED as error:
            is_passed_on = isinstance(self.shop, Client) and isinstance(error, FAILURES)
            require(not is_passed_on, "Clients move on", f"{self.name} got {error!r}")
            if isinstance(self.shop, Client) and isinstance(error, Unavailable | Indeterminate):
                world.availability.call_failed(self.name, error)
            world.note(f"error: {type(error).__name__}", f"{action.__name__}: {error}")
        finally:
            world.calls -= 1

    async def timed(self, call: Awaitable[Any]) -> Any:
        """Await a call that must end at its timeout."""
        with trio.move_on_after(TIMEOUT + 0.5):
            return await call
        return require(False, "Every call ends at its timeout", f"a call of {self.name} goes on")


Action = Callable[[Caller], Awaitable[None]]


async def add_order(caller: Caller) -> None:
    """Append an order. The new release sometimes tries what only version 2 has."""
    world, release = caller.world, caller.release
    number, orders, is_upgraded = next(world.numbers), world.orders, world.is_upgraded
    arguments, known = [release.order(number)], orders.longest
    uses_new = release is NEW and world.random.random() < 0.3
    if uses_new:
        arguments = world.random.choice(([release.order(number, 1)], [*arguments, 1]))
    try:
        numbers = await caller.timed(caller.shop.do(release.shop.add, *arguments))
    except (Unavailable, Indeterminate) as error:
        if isinstance(error, Unavailable):
            orders.refused.add(number)
        raise
    except (TypeError, ValueError) as error:
        require(uses_new and not is_upgraded, "Releases work together", f"{caller.name}: {error}")
        orders.refused.add(number)
        return
    is_allowed = not uses_new or world.orders_before_upgrade is not None
    require(is_allowed, "Nothing new before the upgrade", f"{arguments} was accepted")
    require(numbers[-1] == number, "Exactly once", f"order {number} got the result {numbers}")
    world.orders.saw(numbers, known=known if world.orders is orders else ())


async def read_orders(caller: Caller) -> None:
    """Read the list of orders."""
    world = caller.world
    orders, known = world.orders, world.orders.longest
    numbers = await caller.timed(caller.shop.read(caller.release.shop.numbers))
    world.orders.saw(numbers, known=known if world.orders is orders else ())


async def watch_orders(caller: Caller) -> None:
    """Wait for the first result of a watch, which has no timeout of its own."""
    with trio.move_on_after(TIMEOUT):
        numbers = await anext(caller.shop.watch(caller.release.shop.numbers))
        caller.world.orders.saw(numbers, known=())
        return
    raise Unavailable("the watch has given no result")


async def add_too_late(caller: Caller) -> None:
    """Append an order in a scope that is cancelled already, so that it must not be sent."""
    number = next(caller.world.numbers)
    caller.world.orders.refused.add(number)
    with trio.move_on_after(0):
        await caller.shop.do(caller.release.shop.add, caller.release.order(number))


async def call_together(caller: Caller) -> None:
    """Make calls that share batches. Cancel some at once, under way, or between two attempts."""
    world, random = caller.world, caller.world.random
    actions = random.choices((add_order, add_order, read_orders, add_too_late), k=5)
    async with trio.open_nursery() as nursery:
        for action in actions:
            soon = random.uniform(0, 8) * world.network.ticks * TICK
            seconds = random.choice((inf, inf, soon, random.uniform(0, 2)))
            nursery.start_soon(caller.perform, action, seconds)


async def read_last_order(caller: Caller) -> None:
    """Read a value whose class differs between the releases."""
    if caller.release is NEW or caller.world.orders_before_upgrade is None:
        try:
            await caller.timed(caller.shop.read(caller.release.shop.last))
        except EXPECTED:
            raise
        except Exception as error:  # noqa: BLE001 - any other error is a violation
            is_outdated = caller.world.orders_before_upgrade is not None
            require(is_outdated, "Releases work together", f"{caller.name}: {error!r}")


async def hold_lock(caller: Caller, *, wait: bool = True) -> None:
    """Wait some time for the lock, and keep it for up to three leases, often while cut off."""
    world, random = caller.world, caller.world.random
    lock, lease = caller.shop.part(lambda shop: shop.lock), draw_seconds(random, 6.0)
    with trio.move_on_after(random.choice((0.02, 0.1, 8.0, 8.0))) as waiting:
        async with hold(lock, holder=caller.name, ttl=lease, wait=wait) as token:
            waiting.relative_deadline = random.uniform(0, 3 * lease)
            with world.holders.holding(caller.name, token):
                world.note("lock held" if wait else "lock held without waiting", token)
                if world.has_faults and random.random() < 0.3:
                    world.nursery.start_soon(isolate_holder, world, caller.name)
                await trio.sleep_forever()


async def try_lock(caller: Caller) -> None:
    """Like `hold_lock`, but only if the lock is free."""
    await hold_lock(caller, wait=False)


async def keep_key(caller: Caller) -> None:
    """Keep a key alive for a while. The block may be cancelled, or its process killed."""
    world, leases = caller.world, caller.shop.part(lambda shop: shop.leases)
    key, ttl = f"kept {next(world.numbers)}", draw_seconds(world.random, 4.0)
    began, cluster = trio.current_time(), world.cluster
    with trio.move_on_after(world.random.choice((0.02, 0.1, 8.0, 8.0))):
        async with keep_alive(leases, key, 0, ttl=ttl):
            await trio.sleep(world.random.uniform(0, ttl))
            if await leases.read(Leases.get, key) is None and cluster == world.cluster:
                lasted = trio.current_time() - began + STAMP_SECONDS
                require(lasted >= ttl, "No lease ends early", f"{key} lasted {lasted} of {ttl} s")


async def put_key(caller: Caller) -> None:
    """Store a key, and look whether it is still there shortly before it may expire."""
    world, leases = caller.world, caller.shop.part(lambda shop: shop.leases)
    key, ttl = f"key {next(world.numbers)}", draw_seconds(world.random, 4.0)
    began, cluster = trio.current_time(), world.cluster
    world.keys.requested.add(key)
    world.keys.stored(key, await caller.timed(leases.do(Leases.put, key, 0, ttl)))
    await trio.sleep_until(began + ttl - 0.3)
    if await caller.timed(leases.read(Leases.get, key)) is None and cluster == world.cluster:
        lasted = trio.current_time() - began + STAMP_SECONDS
        require(lasted >= ttl, "No lease ends early", f"{key} lasted {lasted} of {ttl} s")


async def put_item(caller: Caller) -> None:
    """Add an item to the queue."""
    world, item = caller.world, next(caller.world.numbers)
    items = world.items
    await caller.timed(caller.shop.part(lambda shop: shop.queue).do(Queue.put, item))
    items.put.append(item)


async def take_item(caller: Caller) -> None:
    """Wait for an item, often for so short a time that the wait is cancelled halfway.

    Only clients do this, because they never crash, which could lose an item.
    """
    world = caller.world
    items = world.items
    with trio.move_on_after(world.random.uniform(0, 16) * world.network.ticks * TICK):
        item = await wait_item(caller.shop.part(lambda shop: shop.queue))
        items.taken.append(item)
        if world.items is not items:  # it may be from either cluster
            world.items.put = [other for other in world.items.put if other != item]


async def watch_keys(world: World, shop: Any) -> None:
    """Follow all changes of the keys, and begin again after an error that says to do so."""
    leases = shop.part(lambda shop: shop.leases)
    while True:
        with suppress(ChangesLost, *EXPECTED):
            revision, _ = await leases.read(Leases.listing)
            world.keys.seen |= world.keys.requested
            changes = Changes(leases, after=revision)
            while True:
                with suppress(Unavailable, Indeterminate):
                    world.keys.seen.add((await anext(changes)).key)


ORDERS: tuple[Action, ...] = (add_order, call_together, read_orders)
"""The actions of every run."""

EXTRAS: dict[str, tuple[Action, ...]] = {
    "results": (read_last_order,),
    "lock": (hold_lock, hold_lock, hold_lock, try_lock),
    "leases": (put_key, put_key, keep_key),
    "queue": (put_item, put_item, take_item, take_item, take_item),
}
"""Each run adds one of these groups, so that its few calls meet each other."""
