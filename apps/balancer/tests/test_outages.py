"""Each row of the guide's table of outages, with real agents."""

import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import rumor
from apps.balancer.tests.conftest import TEST_TIMEOUT, wait_until
from apps.balancer.tests.test_discovery import LONG_WAIT, datacenter, has_copy_of_a_service, port_of
from catalog import AgentConfig, Service, blocking
from catalog.operator import Wan
from catalog.parts import ServiceAddress
from catalog_balancer import Balancers, NoInstance

GUIDE = (Path(__file__).resolve().parents[1] / "docs" / "calling.md").read_text()
TABLE = re.findall(r"\| Outage .*\n.*\n((?:\|.*\n)+)", GUIDE)[0]
ROWS = {
    outage: lists for outage, *lists in (row.strip("| ").split(" | ") for row in TABLE.splitlines())
}

SERVERS = ("s1", "s2", "s3")
OUTAGES = {
    # The consumer's addresses, the agents that stop, and the agents that then start again.
    "A minority of the servers is down": (SERVERS, ["s1"], []),
    "A majority of the servers is down": (SERVERS, ["s1", "s2"], []),
    "All servers are down, and the consumer has no agent": (SERVERS, SERVERS, []),
    "All servers are down, and its agent has a copy of the list": (["own"], SERVERS, []),
    "All servers are down, and its agent has no copy": (["own"], [*SERVERS, "own"], ["own"]),
    "Its agent is down, and it was given no other address": (["own"], ["own"], []),
}
FIRST, OWN, AFTER_SAVE, IN_OUTAGE = 81, 82, 83, 84
"""The ports of the instances. All but `OWN` are on another machine than the consumer."""
PORTS = {
    "the current list": {FIRST, OWN, AFTER_SAVE, IN_OUTAGE},
    "its last list": {FIRST, OWN, AFTER_SAVE},
    "a remaining server's list": {FIRST, OWN, AFTER_SAVE},
    "the agent's copy": {FIRST, OWN, AFTER_SAVE},
    "the saved list": {FIRST},
    "the agent's own instances": {OWN},
    "the saved list, with the agent's own instances": {FIRST, OWN},
    "nothing": set(),
}


class Site:
    """Three servers, the consumer's `own` agent, and an `other` agent."""

    def __init__(self, stack, directory):
        self._stack, self._directory = stack, directory
        self.agents, self._stops = {}, {}
        for name in (*SERVERS, "own", "other"):
            self.start(name)
        for agent in self.agents.values():
            agent.wait_leader()

    def start(self, name):
        config = AgentConfig(
            name,
            server=name in SERVERS,
            bootstrap_expect=3 if name in SERVERS else 0,
            bind=self.agents[name].address if name in self.agents else "127.0.0.1:0",
            join=[self.agents["s1"].address] if self.agents else [],
            data_dir=self._directory / name,
            gossip=rumor.Config.local(),
        )
        stop = self._stops[name] = self._stack.enter_context(ExitStack())
        self.agents[name] = stop.enter_context(blocking.open_catalog(config))

    def stop(self, name):
        self._stops[name].close()

    def register(self, name, port):
        self.agents[name].register(Service("web", id=str(port), port=port), keep=True)


def ports(balancers):
    return {endpoint.port for endpoint in balancers["web"].endpoints}


@pytest.mark.long
@pytest.mark.parametrize("outage", ROWS)
def test_consumers_use_the_list_that_the_guide_names(outage, tmp_path):
    """The instances change after the list is saved, so that each source has a different list."""
    given, stopped, restarted = OUTAGES[outage]
    with ExitStack() as stack:
        site = Site(stack, tmp_path)
        addresses = ",".join(site.agents[name].address for name in given)
        site.register("other", FIRST)
        with Balancers(addresses, cache_dir=tmp_path / "cache", config=LONG_WAIT) as earlier:
            assert FIRST == port_of(earlier["web"])
        site.register("own", OWN)
        site.register("other", AFTER_SAVE)
        running = stack.enter_context(Balancers(addresses))
        wait_until(lambda: ports(running) == PORTS["its last list"])
        if "own" in given:
            wait_until(lambda: has_copy_of_a_service(site.agents["own"]))

        for name in stopped:
            site.stop(name)
        for name in restarted:
            site.start(name)
        if "the current list" in ROWS[outage]:
            site.agents["other"].wait_leader()
            site.register("other", IN_OUTAGE)
        starting = stack.enter_context(Balancers(addresses))
        cached = stack.enter_context(Balancers(addresses, cache_dir=tmp_path / "cache"))

        consumers, expected = (running, starting, cached), [PORTS[name] for name in ROWS[outage]]
        wait_until(lambda: list(map(ports, consumers)) == expected)
        for consumer, usable in zip(consumers, expected, strict=True):
            if usable:
                assert port_of(consumer["web"]) in usable
            else:
                with pytest.raises(NoInstance):
                    port_of(consumer["web"])
        assert expected == list(map(ports, consumers))


@pytest.mark.long
def test_a_script_that_never_closes_its_balancers_saves_all_its_lists(tmp_path):
    """It exits right after its last request, before the next regular write."""

    def run_script(address):
        script = f"""
from catalog_balancer import BalancerConfig, Balancers
balancers = Balancers({address!r}, cache_dir={str(tmp_path)!r}, config=BalancerConfig(wait=30))
for name in ("web", "shop"):
    with balancers[name].pick() as instance:
        print(instance.port)
"""
        return subprocess.check_output([sys.executable, "-c", script], timeout=TEST_TIMEOUT).split()

    with blocking.open_catalog(AgentConfig.dev(bind="127.0.0.1:0")) as agent:
        agent.register(Service("web", port=81))
        agent.register(Service("shop", port=82))
        address = agent.address
        assert [b"81", b"82"] == run_script(address)

    assert [b"81", b"82"] == run_script(address)


def test_an_empty_answer_replaces_the_saved_list(unused_address, tmp_path, monkeypatch):
    """The directory comes from the environment, and the server has lost its data."""
    monkeypatch.setenv("CATALOG_CACHE_DIR", str(tmp_path))
    config = AgentConfig.dev(bind=unused_address)
    with (
        blocking.open_catalog(config) as agent,
        Balancers(agent.address, config=LONG_WAIT) as first,
    ):
        agent.register(Service("web", port=81))
        assert 81 == port_of(first["web"])

    with Balancers(unused_address, config=LONG_WAIT) as second:
        assert 81 == port_of(second["web"])
        wait_until(lambda: "this is the saved list" in second["web"].outage)
        with blocking.open_catalog(config):
            wait_until(lambda: not ports(second) and not second["web"].outage)


@pytest.mark.long
def test_a_name_with_a_data_centre_uses_its_saved_list(tmp_path):
    """Only the remote instance is called at its WAN address. The case of a name is ignored."""

    def ports_by_datacenter(address):
        with Balancers(address, cache_dir=tmp_path, config=LONG_WAIT) as balancers:
            names = ("home", "away")
            found = [balancers.for_host(f"web.service.{name}.consul") for name in names]
            return list(map(port_of, found))

    with datacenter("Home") as home, datacenter("Away", home.address_wan) as away:
        for agent, port in [(home, 81), (away, 82)]:
            wan = {"wan": ServiceAddress("192.0.2.1", 8000 + port)}
            agent.register(Service("web", port=port, tagged_addresses=wan))
        wait_until(lambda: len(home.call(Wan.datacenters)) == 2)
        address = home.address
        assert [81, 8082] == ports_by_datacenter(address)

    assert [81, 8082] == ports_by_datacenter(address)
