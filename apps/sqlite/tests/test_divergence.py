"""A diverged server repairs itself, although its state machine is on disk."""

import pytest
import trio

from quorum.lowlevel import JournalStorage, Members
from quorum.testing import Cluster
from quorum_sqlite.machine import PageMachine


@pytest.mark.long
async def test_a_diverged_server_saves_its_state_and_installs_the_leaders(tmp_path):
    """This uses the real clock, because the machine has a thread."""
    members = Members(voters=("a", "b", "c"))

    def storage(name):
        return JournalStorage(tmp_path / name, name=name, cluster="db", members=members, sync=False)

    async with trio.open_nursery() as nursery:
        cluster = Cluster(nursery, PageMachine, members, make_storage=storage)
        await cluster.start()
        cluster.machines["c"].state.schedules = b"damaged"
        server = cluster.servers["c"]
        with trio.fail_after(120):
            while not (server.statistics().last_divergence and await server.is_ready()):  # noqa: ASYNC110 - as a probe does
                await trio.sleep(0.1)
        nursery.cancel_scope.cancel()

    assert cluster.failure is None
    assert not cluster.machines["c"].state.schedules
    assert 1 == len(list(tmp_path.glob("c/before-repair-*.backup")))
