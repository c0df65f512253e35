"""A replicated object on servers that form and repair their cluster by themselves."""

from __future__ import annotations

import asyncio
import base64
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
import trio
import trustme
from attrs import define, evolve, field

import catalog
import quorum
import quorum.blocking
import rumor
from catalog import AccessConfig, AgentConfig, ConfigError, aio
from catalog._cluster.config.autopilot import AutopilotConfig
from catalog.operator import KeyAction, Membership, Operator
from quorum import health
from quorum._cli.app import main
from quorum.batteries import Counter
from quorum.testing import simulate_crash
from quorumkit import free_ports

EXAMPLE = Path(__file__).parents[3] / "examples" / "counter_cluster.py"
FAST: dict[str, Any] = {
    "server": True,
    "retry_join": 30,
    "gossip": rumor.Config.local(),
    "autopilot": AutopilotConfig(interval=0.1, stable_seconds=0.3),
}


def free_address() -> str:
    """Return an address whose port is free now, and which no outgoing connection will take."""
    return f"127.0.0.1:{free_ports(1)[0]}"


@define
class Servers:
    """Replicas of a counter by name, which join those that were started before them."""

    nursery: trio.Nursery
    addresses: dict[str, str] = field(factory=dict)
    scopes: dict[str, trio.CancelScope] = field(factory=dict)
    replicas: dict[str, quorum.Replica[Counter]] = field(factory=dict)

    def start(self, name: str, address: str = "", **settings: Any) -> None:
        """Start a server in the background."""
        self.addresses[name], self.scopes[name] = address or free_address(), trio.CancelScope()
        settings = FAST | {"join": list(self.addresses.values())} | settings
        config = AgentConfig(name, bind=self.addresses[name], **settings)
        self.nursery.start_soon(self._run, config)

    async def _run(self, config: AgentConfig) -> None:
        with self.scopes[config.name]:
            async with catalog.open_replica(config, Counter()) as self.replicas[config.name]:
                await trio.sleep_forever()


@pytest.mark.long
async def test_three_servers_find_each_other_and_replace_a_dead_one(nursery, eventually):
    """A client that was given only the dead server's address goes on, and nothing is lost."""
    servers = Servers(nursery)
    for name in "abc":
        servers.start(name, bootstrap_expect=3)

    async with quorum.connect([servers.addresses["a"]], timeout=40) as client:
        assert 40 == await client.do(Counter.add, 40)
        servers.scopes["a"].cancel()
        servers.start("d")

        async def is_replaced() -> bool:
            return ("b", "c", "d") == (await client.status()).members.everyone

        await eventually(is_replaced)
        assert 42 == await client.do(Counter.add, 2)
    assert 42 == await servers.replicas["d"].read(Counter.get)
    async with catalog.connect(servers.addresses["d"]) as operator:
        assert ["b", "c", "d"] == [
            peer.name for peer in (await operator.call(Operator.peers)).peers
        ]

        async def has_three_servers() -> bool:  # the fourth is listed until gossip has lost it
            return 3 == len((await operator.call(Operator.health)).servers)

        await eventually(has_three_servers)
        assert 4 == len(await operator.members())
        assert "running" == (await operator.info())["state"]


async def test_a_single_server_bootstraps_while_others_wait_to_join(nursery, eventually):
    """They do not take part in Raft yet, so its search for a live cluster must not ask them."""
    servers = Servers(nursery)
    servers.start("b")

    async def is_waiting() -> bool:
        with suppress(catalog.QuorumError):
            async with catalog.connect(servers.addresses["b"]) as operator:
                return "waits for a cluster" in (await operator.info())["state"]
        return False

    await eventually(is_waiting)
    servers.start("a", bootstrap_expect=1)
    async with quorum.connect([servers.addresses["a"]], timeout=20) as client:
        assert 1 == await client.do(Counter.add, 1)


@pytest.mark.long
@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_wiped_server_in_bootstrap_mode_rejoins(nursery, eventually, tmp_path, is_removed):
    """It knows no other address. Its cluster calls it, also after it has been removed."""
    servers = Servers(nursery)
    gossip = evolve(FAST["gossip"], reconnect_interval=600.0)
    servers.start("a", bootstrap_expect=1, data_dir=tmp_path / "old", join=[], gossip=gossip)
    for name in "bc":
        servers.start(name, join=[servers.addresses["a"]], gossip=gossip)
    async with quorum.connect([servers.addresses["b"]], timeout=40) as client:

        async def has_voters(*names: str) -> bool:
            return names == (await client.status()).members.voters

        async def has_stopped() -> bool:
            return servers.scopes["a"].cancelled_caught

        await eventually(lambda: has_voters("a", "b", "c"))
        await client.do(Counter.add, 42)
        servers.scopes["a"].cancel()
        await eventually(has_stopped)
        if is_removed:
            async with catalog.connect(servers.addresses["b"]) as operator:
                await client.read(Counter.get)  # there is a new leader
                await operator.call(Operator.remove_peer, "a")
            await eventually(lambda: has_voters("b", "c"))

    address = servers.addresses["a"]
    servers.start("a", address, bootstrap_expect=1, data_dir=tmp_path / "new", join=[])
    async with quorum.connect([address], timeout=40) as client:
        assert 42 == await client.read(Counter.get)


async def test_a_learner_of_the_autopilot_is_not_ready(nursery, eventually):
    """Its vote does not count yet, so the next server must not be stopped."""
    servers, autopilot = Servers(nursery), evolve(FAST["autopilot"], stable_seconds=600.0)
    servers.start("a", bootstrap_expect=1, autopilot=autopilot)
    servers.start("b", autopilot=autopilot)

    async def has_caught_up() -> bool:
        return "b" in servers.replicas and servers.replicas["b"].server.statistics().caught_up

    await eventually(has_caught_up)
    why = health.check(servers.replicas["b"].server.statistics()).why
    assert "its vote does not count yet" == why


async def test_the_surviving_server_reports_quorum_loss(nursery, eventually, caplog):
    """Health shows the loss, the log names the recovery command, and no second cluster starts."""
    servers = Servers(nursery)
    for name in "abc":
        servers.start(name, bootstrap_expect=3)
    async with quorum.connect([servers.addresses["c"]], timeout=40) as client:
        await client.do(Counter.add, 1)
    for name in "ab":
        simulate_crash(servers.replicas[name].server)
        servers.scopes[name].cancel()
    await trio.sleep(0.5)
    for name in "ab":
        servers.start(name, bootstrap_expect=3, address=servers.addresses[name])

    async def is_reported() -> bool:
        why = health.check(servers.replicas["c"].server.statistics()).why
        loss = "a majority has lost its data"
        return f"c reports that {loss}" in caplog.text and why.startswith(loss)

    await eventually(is_reported)
    assert "quorum recover" in caplog.text


@pytest.mark.long
async def test_a_backup_is_restored_as_the_guide_says(tmp_path):
    """A client from before is told once, and goes on with the new cluster."""
    address, file = free_address(), tmp_path / "counter.backup"

    def serve(directory):
        config = AgentConfig("a", bind=address, bootstrap_expect=1, data_dir=directory, **FAST)
        return catalog.open_replica(config, Counter())

    async with quorum.connect([address], timeout=40) as client:
        async with serve(tmp_path / "old"):
            await client.do(Counter.add, 42)
            await client.backup(file)
            await client.do(Counter.add, 1)
        line = [
            "restore",
            "--replace",
            str(file),
            str(tmp_path / "new/raft"),
            "--name",
            "a",
            "--cluster",
            "default",
        ]
        assert 0 == await trio.to_thread.run_sync(main, ["backup", *line])
        async with serve(tmp_path / "new"):
            with pytest.raises(quorum.ClusterRecovered):
                await client.read(Counter.get)
            assert 42 == await client.read(Counter.get)


@pytest.mark.long
async def test_with_tls_clients_need_a_role_in_the_data_centre(nursery, tmp_path):
    """The name of a member is not enough."""
    authority, ca = trustme.CA(), tmp_path / "ca.pem"
    authority.cert_pem.write_to_path(ca)

    def issue(*names: str) -> Path:
        path: Path = tmp_path / "-".join(names)
        authority.issue_cert(*names).private_key_and_cert_chain_pem.write_to_path(path)
        return path

    servers, key = Servers(nursery), base64.b64encode(bytes(32)).decode()
    for name in "ab":
        own = issue(name, "server.dc1.catalog")
        servers.start(
            name, bootstrap_expect=2, tls=quorum.Tls(ca=ca, cert=own, key=own), encrypt=key
        )
    seeds = [f"server.dc1.catalog={servers.addresses['a']}"]
    user, unauthorized = issue("user.dc1.catalog"), issue("b", "server.dc2.catalog")

    async with quorum.connect(
        seeds, tls=quorum.Tls(ca=ca, cert=user, key=user), timeout=40
    ) as client:
        assert 1 == await client.do(Counter.add, 1)
    async with catalog.connect(
        servers.addresses["a"], tls=quorum.Tls(ca=ca, cert=user, key=user)
    ) as operator:
        assert 2 == (await operator.call(Membership.change_keys)).members
    for tls in (quorum.Tls(ca=ca, cert=unauthorized, key=unauthorized), None):
        async with quorum.connect(seeds, tls=tls, timeout=0.5) as client:
            with pytest.raises(quorum.Unavailable):
                await client.read(Counter.get)


@define
class Board(quorum.Guarded):
    def _allows(self, call: quorum.Call) -> bool:
        return False

    def _is_operator(self, caller: str) -> bool:
        if caller == quorum.caller_of("faulty"):
            raise KeyError("a stored value")
        return caller == quorum.caller_of("admin")

    @quorum.command
    def post(self) -> None:
        pass


async def test_only_operators_of_a_guarded_class_manage_its_servers():
    """The port answers the calls of `catalog.operator` too. Everybody may see the health."""
    key = base64.b64encode(bytes(32)).decode()
    config = evolve(AgentConfig.dev(bind=free_address()), encrypt=key)
    calls: list[Any] = [
        (Operator.transfer_leadership, "other"),
        (Operator.remove_peer, "other"),
        (Membership.force_leave, "other"),
        (Membership.join_gossip, (config.bind,)),
        (Membership.change_keys, KeyAction.LIST),
        (Membership.change_keys, KeyAction.INSTALL, b"k" * 32),
    ]
    async with catalog.open_replica(config, Board()), catalog.connect(config.bind) as client:
        for token in ("", "guess", "faulty"):
            for call in calls:
                with pytest.raises(catalog.Denied, match="only operators may call"):
                    await client.with_token(token).call(*call)

        assert len((await client.call(Operator.health)).servers) == len(await client.members()) == 1
        assert len((await client.with_token("admin").call(*calls[-1])).keys) == 2


async def test_a_server_of_a_registry_is_not_admitted(nursery, agents, eventually):
    """It says that it replicates something else."""
    servers = Servers(nursery)
    servers.start("a", bootstrap_expect=1)
    async with quorum.connect([servers.addresses["a"]], timeout=40) as client:
        await client.do(Counter.add, 1)
        other = await agents.start_server("s2", join=[servers.addresses["a"]])

        async def is_refused() -> bool:
            return "s2 replicates the kind 'registry'" in (await other.info())["state"]

        await eventually(is_refused)
        assert ("a",) == (await client.status()).members.everyone


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"server": True, "bootstrap_expect": 1, "acl": AccessConfig(enabled=True)},
        {"server": True, "bootstrap_expect": 1, "bind_wan": "127.0.0.1:0"},
    ],
)
async def test_settings_that_would_have_no_effect_are_refused(settings):
    """Above all, access control is not ignored."""
    with pytest.raises(ConfigError):
        async with catalog.open_replica(AgentConfig("a", **settings), Counter()):
            pass


@pytest.mark.long
def test_asyncio_keeps_the_object_across_a_restart(tmp_path):
    """The second start reads the directory."""
    config = AgentConfig("a", bind="127.0.0.1:0", bootstrap_expect=1, data_dir=tmp_path, **FAST)

    async def add() -> int:
        async with aio.open_replica(config, Counter()) as counter:
            return await counter.do(Counter.add, 21)

    assert [21, 42] == [asyncio.run(add()), asyncio.run(add())]


@pytest.mark.long
def test_the_example_has_16_lines_and_runs_on_three_processes(tmp_path):
    """They find each other by a host name, and each sees what a client has written."""
    assert len(EXAMPLE.read_text().splitlines()) <= 16
    addresses = {name: free_address() for name in "abc"}
    seed = addresses["a"].replace("127.0.0.1", "localhost")
    with ExitStack() as stack:
        outputs = []
        for name, address in addresses.items():
            line = [sys.executable, str(EXAMPLE), name, address, seed, str(tmp_path / name)]
            server = stack.enter_context(subprocess.Popen(line, stdout=subprocess.PIPE, text=True))
            stack.callback(server.kill)
            outputs.append(server.stdout or ())
        with quorum.blocking.connect([seed], timeout=50) as client:
            client.do(Counter.add, 42)
        assert all("42\n" in output for output in outputs)


@pytest.mark.long
async def test_an_old_server_stops_when_it_learns_of_a_recovery(tmp_path):
    """Its program and its clients would go on writing to the former cluster."""

    def configure(name, directory, **settings):
        return AgentConfig(
            name, bind=free_address(), data_dir=tmp_path / directory, **FAST | settings
        )

    old = configure("a", "old", bootstrap_expect=1)
    async with catalog.open_replica(old, Counter()) as counter:
        await counter.do(Counter.add, 42)
        async with quorum.connect([old.bind], timeout=40) as client:
            await client.backup(tmp_path / "backup")
    line = ["backup", "restore", "--replace", str(tmp_path / "backup"), str(tmp_path / "new/raft")]
    assert 0 == await trio.to_thread.run_sync(main, [*line, "--name", "b", "--cluster", "default"])
    new = configure("b", "new", bootstrap_expect=1)
    async with catalog.open_replica(new, Counter()) as recovered:
        assert 43 == await recovered.do(Counter.add, 1)
        with pytest.raises(catalog.AgentFailed, match="was recovered"):
            async with catalog.open_replica(evolve(old, join=[new.bind]), Counter()):
                raise AssertionError("the block has begun")
        assert 44 == await recovered.do(Counter.add, 1)


async def test_a_server_outside_loopback_needs_a_secret():
    """It is refused before it opens its port, as a registry is."""
    config = catalog.AgentConfig("ann", server=True, bootstrap_expect=1, bind="10.0.0.1:8300")

    with pytest.raises(catalog.ConfigError, match="QUORUM_INSECURE"):
        async with catalog.open_replica(config, Counter()):
            pass
