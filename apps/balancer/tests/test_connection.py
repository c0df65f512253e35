"""The connection stays with its cluster, and says why it cannot start."""

import subprocess
import sys
from math import inf
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from catalog import AgentConfig, ConfigError, Unavailable
from catalog_balancer import Balancers
from catalog_balancer.connection import DEFAULT_AGENT, AgentAccess

SOLE: dict[str, Any] = {"server": True, "bootstrap_expect": 1}


@pytest.mark.long
async def test_a_reconnecting_balancer_stays_pinned_to_a_cluster_id_learned_late(agents, nursery):
    """The first run connects before there is one, and ends with an error."""
    first = await agents.start("s1", server=True, bootstrap_expect=2)
    send, reports = trio.open_memory_channel[str](inf)

    async def work(client):
        if "s1" not in agents.scopes:
            await client.get("owner")
            pytest.fail("the client has reached the other cluster")
        second = await agents.start("s2", server=True, bootstrap_expect=2, join=[first.address])
        await second.wait_leader()
        await client.put("owner", b"ours")
        await agents.crash("s2")
        await agents.crash("s1")
        await (await agents.start("other", bind=first.address, **SOLE)).put("owner", b"other")
        raise Unavailable("the work ends")

    nursery.start_soon(AgentAccess(first.address, None, "").keep_connected, work, send.send_nowait)
    with trio.fail_after(60):
        async for report in reports:
            if "belongs to the cluster with ID" in report:
                break


def test_the_default_address_has_the_default_port_of_an_agent():
    """The two packages each have their own constant."""
    assert DEFAULT_AGENT.rpartition(":")[2] == AgentConfig.dev().bind.rpartition(":")[2]


@pytest.mark.parametrize("address", ["http://localhost:8300", ("localhost", 8300), [8300]])
def test_a_wrong_address_is_refused_at_once(address):
    """The thread would otherwise try it forever."""
    with pytest.raises(ConfigError, match=r"address must be .*host:port"):
        Balancers(address)


@pytest.mark.parametrize(
    ("module", "predicate"),
    [("gevent.monkey", "is_module_patched"), ("eventlet.patcher", "is_monkey_patched")],
)
def test_green_threads_cause_an_error_that_names_the_remedy(monkeypatch, module, predicate):
    """Trio itself would fail with an `AttributeError` about `epoll`."""
    monkey = SimpleNamespace(**{predicate: lambda name: name == "select"})
    monkeypatch.setitem(sys.modules, module, monkey)
    words = f"{module.partition('.')[0]}.*gthread"

    with pytest.raises(RuntimeError, match=words), Balancers() as balancers:
        balancers["web"]


def test_under_mod_wsgi_the_error_names_the_setting():
    """By default it replaces `signal.signal` with a function that does nothing."""
    host = "import signal, sys; sys.modules['mod_wsgi'] = sys; signal.signal = lambda *_: None\n"
    code = "from catalog_balancer.connection import Background; Background('balancers', None)"
    line = [sys.executable, "-c", host + code]
    done = subprocess.run(line, capture_output=True, text=True, check=False, timeout=120)
    assert "WSGIRestrictSignal Off" in done.stderr
