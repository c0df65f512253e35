"""How the upstreams of the DNS server share their limit."""

from __future__ import annotations

from collections import Counter

import trio
from trio.testing import wait_all_tasks_blocked

from catalog_agent.dns.upstreams import UPSTREAM_LOOKUPS_MAX as LIMIT
from catalog_agent.dns.upstreams import Dropped, Upstreams


async def test_a_full_upstream_keeps_its_lookups_but_makes_room_for_another(nursery):
    """Its own must live long enough to fail over to the second recursor."""
    limiter, waiting, dropped = Upstreams(), Counter[str](), []

    async def look_up(upstream, number):
        try:
            with limiter.waiting_for(upstream):
                waiting[upstream] += 1
                try:
                    await trio.sleep_forever()
                finally:
                    waiting[upstream] -= 1
        except Dropped:
            dropped.append((upstream, number))

    async def flood(upstream):
        for number in range(LIMIT + 1):
            nursery.start_soon(look_up, upstream, number)
            await wait_all_tasks_blocked()

    await flood("dc2")
    assert [("dc2", LIMIT)] == dropped
    await flood("dc3")
    assert {"dc2": LIMIT / 2, "dc3": LIMIT / 2} == waiting
    assert LIMIT == limiter.lookup_count
