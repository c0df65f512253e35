"""An application that computes keeps its connections, and learns why it has lost a lease."""

import ctypes
import sys

import psutil
import pytest
import trio

from quorum import blocking
from quorum.batteries import Counter, LeaseLost, Lock, hold
from quorum.testing import open_cluster
from quorumkit import free_ports
from tests.quorum.cli.test_serve import start  # noqa: F401 - a fixture


@pytest.mark.long
@pytest.mark.skipif(sys.platform == "win32", reason="it calls the C library")
def test_a_long_call_of_c_code_costs_no_connection(start):  # noqa: F811
    """It is longer than the silence that servers allow each other."""
    (port,) = free_ports(1)
    start("data", "--bind", f"127.0.0.1:{port}")

    def connections():
        found = psutil.Process().net_connections()
        return {
            connection.laddr
            for connection in found
            if connection.raddr and connection.raddr.port == port
        }

    with blocking.connect(f"127.0.0.1:{port}", timeout=100) as client:
        client.do(Counter.add)
        before = connections()
        ctypes.PyDLL(None).sleep(6)
        assert (client.do(Counter.add), client.do(Counter.add)) == (2, 3)
        assert connections() <= before


@pytest.mark.parametrize("renewals", [0, 2])
async def test_a_holder_learns_that_its_own_pause_has_lost_the_lease(autojump_clock, renewals):
    """A token that was released in time does not blame a later pause."""

    async def compute(lock):
        async with hold(lock, ttl=3):
            await trio.sleep(renewals + 0.1)
            autojump_clock.jump(4)

    async with open_cluster(Lock) as cluster:
        lock = cluster.replicas[(await cluster.leader()).name]
        async with hold(lock, ttl=3) as released:
            pass
        with pytest.raises(LeaseLost, match=r"this process was computing.*`ttl=`"):
            await compute(lock)
        with pytest.raises(LeaseLost, match="was released"):
            released.check()
