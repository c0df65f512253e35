"""Seeds are resolved at each attempt, and all of their addresses count."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Any

import pytest
import trio
import trio.testing

from rumor import Address, Agent, Config, ConfigError, JoinFailed, open_agent
from rumor._seeds import resolve
from rumor._trio.memory import MemoryNetwork
from rumor._trio.seed_list import SeedList

Clock = trio.testing.MockClock
FAST = Config.local()
PORT = 7946
NAME = "pods.example"


class Names(trio.abc.HostnameResolver):
    """Host names and their addresses; an unknown one does not resolve, a silent one never does."""

    def __init__(self, **names: Iterable[str]) -> None:
        self.names = {f"{name}.example": list(hosts) for name, hosts in names.items()}
        self.lookups = 0

    async def getaddrinfo(
        self, host: Any, port: Any, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0
    ) -> Any:
        """See `socket.getaddrinfo`."""
        self.lookups += 1
        host = host.decode() if isinstance(host, bytes) else host
        if host == "silent.example":
            await trio.sleep_forever()
        if host.endswith(".example") and not self.names.get(host):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        kind = (socket.AF_INET, socket.SOCK_STREAM, 6, "")
        return [(*kind, (ip, port)) for ip in self.names.get(host, [host])]

    async def getnameinfo(self, sockaddr: Any, flags: int) -> Any:
        """See `socket.getnameinfo`; the agent has no use for it."""
        raise NotImplementedError


@pytest.fixture
async def names() -> Names:
    """Let trio resolve names by a table that the test may change."""
    table = Names()
    trio.socket.set_custom_hostname_resolver(table)
    return table


class SilentNetwork(MemoryNetwork):
    """A network in which no address refuses a connection: packets to unused ones are lost."""

    async def open_port(self, bind: Address, *, listener: Any = None) -> Any:
        """Open a port that waits for ever if it dials an unused address."""
        port = await super().open_port(bind, listener=listener)
        dial = port.dial

        async def dial_or_wait(to: Address) -> trio.abc.Stream:
            if self.find(port.address, to) is None:
                await trio.sleep_forever()
            return await dial(to)

        port.dial = dial_or_wait  # type: ignore[method-assign]
        return port


@pytest.fixture
def network() -> SilentNetwork:
    """Give a network in which unused addresses are silent."""
    return SilentNetwork(Random(1))


@pytest.fixture
def run(network: SilentNetwork) -> Callable[..., Any]:
    """Give a function that opens an agent at a host of that network."""

    @asynccontextmanager
    async def opened(name: str, host: str, *seeds: Any, **settings: Any) -> AsyncIterator[Agent]:
        async with open_agent(
            name,
            bind=(host, PORT),
            join=seeds,
            config=FAST,
            open_port=network.open_port,
            **settings,
        ) as agent:
            yield agent

    return opened


async def eventually(condition: Callable[[], bool], within: float) -> None:
    """Wait until a condition holds."""
    with trio.fail_after(within):
        while not condition():  # noqa: ASYNC110  # a test may poll what has no event
            await trio.sleep(0.1)


async def test_members_that_share_one_dns_seed_find_each_other(
    autojump_clock: Clock, names: Names, run: Any
) -> None:
    """Each finds its own address first, as with a headless service."""
    hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    agents: list[Agent] = []

    async def live(host: str) -> None:
        names.names[NAME] = sorted(hosts, key=lambda ip: ip != host)
        async with run(host, host, (NAME, PORT)) as agent:
            agents.append(agent)
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        for host in hosts:
            nursery.start_soon(live, host)
            await trio.testing.wait_all_tasks_blocked()
        await eventually(lambda: [3, 3, 3] == [len(agent.members) for agent in agents], 20)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("other", ["unknown.example", "silent.example", "10.0.0.9"])
async def test_one_bad_seed_does_not_hold_up_the_others(
    autojump_clock: Clock, names: Names, run: Any, other: str
) -> None:
    """The seed's name may be unknown, its DNS server silent, or its address unused."""
    async with run("a", "10.0.0.1") as a:
        began = trio.current_time()
        async with run("b", "10.0.0.2", (other, PORT), a.address) as b:
            assert trio.current_time() - began <= 1
            assert {"a", "b"} == set(b.members)


async def test_all_addresses_of_a_name_are_tried(
    autojump_clock: Clock, names: Names, run: Any
) -> None:
    """Nineteen of twenty are out of date and swallow every packet."""
    names.names[NAME] = [f"10.0.9.{number}" for number in range(19)] + ["10.0.0.1"]
    async with run("a", "10.0.0.1"), run("b", "10.0.0.2", (NAME, PORT)) as b:
        assert {"a", "b"} == set(b.members)


async def test_a_name_is_resolved_again_until_a_member_is_there(
    autojump_clock: Clock, names: Names, run: Any
) -> None:
    """First it is unknown, then out of date; when it is right the agent joins."""
    async with run("b", "10.0.0.2", (NAME, PORT)) as b:
        await trio.sleep(5)
        names.names[NAME] = ["10.0.0.9"]
        async with run("a", "10.0.0.1"):
            await trio.sleep(20)
            assert {"b"} == set(b.members)
            names.names[NAME] = ["10.0.0.1"]
            await eventually(lambda: {"a", "b"} == set(b.members), 5)


async def test_seeds_that_lead_only_to_the_agent_itself_are_reported(
    autojump_clock: Clock, names: Names, run: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """It is alone, and joins when the name lists another member, too."""
    caplog.set_level("INFO", "rumor")
    names.names[NAME] = ["10.0.0.1"]
    async with run("a", "10.0.0.1", (NAME, PORT)) as a:
        assert "the seeds (pods.example:7946) lead only to this agent itself" in caplog.text
        assert 0 == await a.join([(NAME, PORT)])
        async with run("b", "10.0.0.2"):
            names.names[NAME] += ["10.0.0.2"]
            await eventually(lambda: {"a", "b"} == set(a.members), 5)


async def test_a_name_for_both_ip_versions_of_the_own_machine_is_no_failed_seed(
    autojump_clock: Clock, names: Names, run: Any
) -> None:
    """The agent listens at only one of them. A silent member among the addresses still counts."""
    names.names[NAME] = ["fd00::1", "10.0.0.1"]
    async with run("a", "10.0.0.1") as a:
        assert 0 == await a.join([(NAME, PORT)])
        names.names[NAME] += ["fd00::2", "10.0.0.2"]
        with pytest.raises(JoinFailed, match=r"10\.0\.0\.2"):
            await a.join([(NAME, PORT)])


async def test_an_agent_recognises_itself_at_another_address(
    autojump_clock: Clock, run: Any
) -> None:
    """This happens behind NAT, and does not count as a join."""
    async with run("a", "10.0.0.1", advertise=("192.0.2.1", PORT)) as a:
        assert 0 == await a.join([("10.0.0.1", PORT)])
        assert {"a"} == set(a.members)


async def test_a_discovery_function_returns_seeds(
    autojump_clock: Clock, names: Names, run: Any
) -> None:
    """It is called at each attempt, and may fail."""
    names.names[NAME] = ["10.0.0.1"]
    calls = 0

    async def find_members() -> list[str]:
        nonlocal calls
        calls += 1
        if calls == 1:
            raise RuntimeError("the API is away")
        return [f"{NAME}:{PORT}", "unknown.example:1"]

    async with run("a", "10.0.0.1"), run("b", "10.0.0.2") as b:
        with pytest.raises(JoinFailed, match="find_members: RuntimeError: the API is away"):
            await b.join([find_members])
        assert 1 == await b.join([find_members])


async def test_a_join_that_fails_says_why_for_each_address(
    autojump_clock: Clock, names: Names, run: Any
) -> None:
    """The error lists the unknown name, and both addresses of the other seed."""
    names.names[NAME] = ["10.0.0.8", "10.0.0.9"]
    async with run("a", "10.0.0.1") as a:
        with pytest.raises(JoinFailed) as caught:
            await a.join([("unknown.example", 1), (NAME, PORT)])

    assert "unknown.example:1: Name or service not known" in str(caught.value)
    for host in ("10.0.0.8", "10.0.0.9"):
        assert f"pods.example:7946 at {host}:7946: no answer in time" in str(caught.value)


@pytest.mark.parametrize(
    "seed", ["10.0.0.1", "10.0.0.1:x", ("10.0.0.1", None), ("10.0.0.1", 70_000), ("x" * 70, 1), 5]
)
async def test_an_invalid_seed_is_rejected(autojump_clock: Clock, run: Any, seed: Any) -> None:
    """The error comes before any member is contacted, and the agent continues."""
    async with run("a", "10.0.0.1") as a:
        with pytest.raises(ConfigError, match="seed "):
            await a.join([seed])
        assert 0 == await a.join([])


async def test_a_silent_name_does_not_hide_the_other_results_of_a_discovery(
    autojump_clock: Clock, names: Names, run: Any
) -> None:
    """The DNS server of one host name does not answer."""

    async def discover() -> list[Address]:
        return [("silent.example", PORT), ("10.0.0.1", PORT)]

    async with run("a", "10.0.0.1"), run("b", "10.0.0.2", discover) as b:
        assert "a" in b.members


async def test_all_seeds_count_even_if_they_are_many_or_have_one_name(
    autojump_clock: Clock, run: Any
) -> None:
    """There are more functions than `seeds_max`, and only the first finds a member."""

    async def discover(number: int) -> list[Address]:
        return [] if number else [("10.0.0.1", PORT)]

    seeds = [partial(discover, number) for number in range(FAST.tuning.seeds_max + 1)]
    async with run("a", "10.0.0.1"), run("b", "10.0.0.2", *seeds) as b:
        assert "a" in b.members


async def test_clusters_with_a_default_name_stay_apart_when_the_address_of_a_seed_is_reused(
    autojump_clock: Clock, run: Any
) -> None:
    """A member of another application starts at the address of the shop's seed."""
    run = partial(run, cluster="default", cluster_is_unique=False)
    async with run("shop-2", "10.0.0.2") as shop, run("mail-1", "10.0.1.1") as mail:
        async with run("shop-1", "10.0.0.1") as seed:
            await shop.join([seed.address])
        async with run("mail-2", "10.0.0.1", mail.address):
            await trio.sleep(30)
            assert ["shop-1", "shop-2"] == sorted(shop.members)


async def test_the_last_addresses_of_a_seed_serve_while_it_cannot_be_resolved(
    names, caplog, autojump_clock
):
    """The log has the outage once, and its end."""
    seeds = SeedList(count_max=1)
    (seed,) = seeds.add([(NAME, PORT)])
    names.names[NAME] = ["10.0.0.1"]
    known = await seeds.resolve(None, seed)
    hosts = names.names.pop(NAME)
    assert [known] * 3 == [await seeds.resolve(None, seed) for _ in range(3)]
    names.names[NAME] = hosts
    await seeds.resolve(None, seed)
    assert ["seed_not_resolved", "seed_resolved"] == [record.event for record in caplog.records]


async def test_a_seed_is_resolved_although_the_first_name_server_is_silent(names, autojump_clock):
    """The system's resolver then waits 5 s before it asks the second one."""
    look_up = names.getaddrinfo

    async def slowly(*arguments):
        await trio.sleep(11)
        return await look_up(*arguments)

    names.names[NAME], names.getaddrinfo = ["10.0.0.1"], slowly
    assert [("10.0.0.1", PORT)] == await resolve((NAME, PORT))


async def test_an_agent_tracks_dns_changes_of_its_advertised_name(
    autojump_clock: Clock, names: Names, run: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """Without a useful answer it advertises where it listens, and an outage changes nothing."""
    async with run("a", "10.0.0.1", advertise=f"a.example:{PORT}") as a:
        assert ("10.0.0.1", PORT) == a.address
        for answer, advertised in [
            (["127.0.1.1"], "10.0.0.1"),
            (["fd00::2", "10.0.0.2"], "10.0.0.2"),
            (["10.0.0.3", "10.0.0.2"], "10.0.0.2"),
            ([], "10.0.0.2"),
            (["10.0.0.3"], "10.0.0.3"),
        ]:
            names.names["a.example"] = answer
            await trio.sleep(10)
            assert (advertised, PORT) == a.address

    events = [vars(record)["event"] for record in caplog.records if "advertises" in record.message]
    assert 2 * ["own_name_not_resolved", "own_name_resolved"] == events
