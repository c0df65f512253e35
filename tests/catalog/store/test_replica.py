"""Writes that arrive while another one is under way form a group."""

from __future__ import annotations

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from catalog.features.kv.commands import PutKey
from catalog.store.replica import StoreReplica
from catalog.store.versions import RaiseVersions, packed
from catalog.store.write import Write
from catalog.store.write_groups import GROUP_SECONDS_MAX
from quorum import NotLeader
from tests.catalog.stores import Registry, write

WRITE = Write(PutKey("key", b""))


class StalledServer:
    """A Raft server that commits nothing."""

    id = leader = "s"

    def __init__(self) -> None:
        self.proposed = 0

    async def propose(self, _payload: bytes) -> None:
        self.proposed += 1
        await trio.sleep_forever()


@pytest.fixture
def replica():
    """A replica of the standard registry on that server."""
    store = Registry()
    write(store, RaiseVersions(store.supported, packed(store.schemas)))
    return StoreReplica(StalledServer(), store, "epoch")  # type: ignore[arg-type]


async def write_until(replica: StoreReplica, deadline: float) -> None:
    """Write, and give up at the deadline."""
    with trio.move_on_at(deadline):
        await replica.write(WRITE)


@pytest.mark.parametrize(("timeout", "proposed"), [(60.0, 4), (GROUP_SECONDS_MAX / 2, 3)])
async def test_a_group_does_not_wait_for_a_stalled_write(
    replica, nursery, autojump_clock, timeout, proposed
):
    """Its first writer has the timer for all; the others also go on if that one gives up."""
    for seconds in (60.0, timeout, 60.0, 60.0):
        nursery.start_soon(write_until, replica, trio.current_time() + seconds)
        await wait_all_tasks_blocked()
    assert 1 == replica.server.proposed

    await trio.sleep(2 * GROUP_SECONDS_MAX)
    assert proposed == replica.server.proposed


async def test_a_follower_names_the_leader_at_once(replica):
    """It neither waits for a group nor prepares an entry."""
    replica.server.leader = "other"

    with pytest.raises(NotLeader) as refusal:
        await replica.write(WRITE)
    assert ("other", 0) == (refusal.value.leader, replica.server.proposed)
