"""A cluster is bootstrapped on purpose, and a server never serves another one than its `join`."""

from unittest.mock import Mock

import pytest

import quorum
from quorum._cli.app import main
from quorum._client.core.connection import HelloReply
from quorum._core.extensions.lineage import recovered_id
from quorum.batteries import Counter
from quorum.errors import WrongCluster
from quorum.settings import _joining as joining
from quorum.storage._bootstrap import INIT_FILE
from quorum.storage._recovery import recover
from tests.quorum.net.helpers import wait_until
from tests.quorum.replica.test_join import site  # noqa: F401 - a fixture
from tests.quorum.server.site import NAMES, QUICK

# ruff: noqa: F811 - the fixture


async def start(site, *names, **settings):
    """Start servers with the same `join`."""
    for name in names:
        usual = {"members": None, "bind": site.members[name], "join": [*site.members.values()]}
        await site.start(name, **usual | settings)


def serve(site, name, **settings):
    """Return a server that is given no name."""
    usual = {"data_dir": site.home / name, "bind": site.members[name], "raft": QUICK}
    return quorum.serve(Counter(), **usual | settings)


async def start_alone(site, name):
    """Let a server bootstrap its own cluster, and return the ID."""
    await start(site, name, join=None, members={name: site.members[name]})
    await site.running[name].do(Counter.add, 1)
    return site.running[name].server.statistics().cluster_id


@pytest.mark.parametrize("name", ["bootstrap-requested", "found-a-cluster"])
async def test_the_marker_of_this_release_or_of_0_9_bootstraps_once(site, name):
    marker = site.home / "n1" / name
    marker.parent.mkdir(exist_ok=True)
    marker.touch()
    async with serve(site, "n1") as counter:
        assert 1 == await counter.do(Counter.add, 1)
    assert not marker.exists()


@pytest.mark.long
async def test_all_servers_have_the_same_join_setting_and_one_is_initialized(site, caplog):
    """The operator learns of `init` after the first start, and runs it on too many machines."""
    await start(site, "n1", "n2")
    await wait_until(lambda: "quorum init" in caplog.text)
    with pytest.raises(quorum.errors.StorageError, match="stop it first"):
        quorum.init(site.home / "n1")
    await site.stop("n1")
    for name in ("n1", "n3"):
        assert main(["init", str(site.home / name)]) == 0
        await start(site, name)
        await site.running["n1"].do(Counter.add, 1)
    await site.wait_converged(site.members)
    assert not list(site.home.glob(f"*/{INIT_FILE}"))

    await site.stop(*NAMES)
    with pytest.raises(quorum.errors.AlreadyBootstrapped):
        quorum.init(site.home / "n2")
    await start(site, "n1", disk="empty")
    assert site.running["n1"].server.statistics().members.voters == ()
    await start(site, "n2", "n3")
    await site.wait_converged(site.members)


async def test_a_joiner_whose_cluster_is_down_is_not_told_to_bootstrap_one(site, caplog):
    """It has lost its disk, and is among its own seeds, as is another new server."""
    await start(site, "n1", "n2")
    failures = lambda: [
        record for record in caplog.records if getattr(record, "event", "") == "join_failed"
    ]
    await wait_until(lambda: any("no cluster yet" in record.message for record in failures()))

    assert not [record for record in failures() if "init" in record.message]
    assert not [record for record in failures() if record.address == site.members[record.server]]


async def test_a_start_with_join_reads_the_journal_once(site, monkeypatch):
    """A long journal takes seconds."""
    await start_alone(site, "n1")
    await site.stop("n1")
    replays = Mock(wraps=recover)
    monkeypatch.setattr("quorum.storage._bootstrap.recover", replays)
    monkeypatch.setattr("quorum.storage._journal_files.recover", replays)
    async with serve(site, "n1", join=site.members.values()):
        assert replays.call_count == 1


async def test_a_server_that_others_can_reach_bootstraps_nothing_by_itself(site):
    """The refusal leaves nothing behind."""
    with pytest.raises(quorum.ConfigError, match=r"`join`.*`quorum init"):
        async with serve(site, "n1", bind="0.0.0.0:0"):
            pass
    assert not (site.home / "n1").exists()
    quorum.init(site.home / "n1")
    for total in (1, 2):
        async with serve(site, "n1", bind="0.0.0.0:0") as counter:
            assert await counter.do(Counter.add, 1) == total


@pytest.mark.long
async def test_a_development_server_grows_into_a_cluster_and_keeps_its_stored_name(site):
    """Whether a server has `join` does not change its name."""
    async with serve(site, "n1", bind=None) as counter:
        await counter.do(Counter.add, 40)
    async with serve(site, "n1", join=site.members.values()) as first:
        await start(site, "n2", "n3")
        await site.wait_converged(site.members)
        await site.stop("n2")
        async with serve(site, "n2") as second:
            assert (first.server.name, second.server.name) == ("n1", "n2")
            assert await second.do(Counter.add, 1) == 42


@pytest.mark.long
async def test_a_server_of_another_cluster_does_not_start(site):
    """It has once run without `join`."""
    real, stray = await start_alone(site, "n1"), await start_alone(site, "n2")
    await site.stop("n2")
    with pytest.raises(quorum.ConfigError, match=f"{stray}.*{real}"):
        async with serve(site, "n2", join=site.members.values()):
            pytest.fail("it could grant a lock now")


@pytest.mark.long
async def test_a_server_of_a_foreign_cluster_stops_when_its_seeds_return(site):
    """It is among their seeds too, and was the first to start after a power failure."""
    real, stray = await start_alone(site, "n1"), await start_alone(site, "n3")
    await start(site, "n2", join=site.members["n1"])
    pair = {name: site.members[name] for name in ("n1", "n2")}
    await site.wait_converged(pair)
    await site.stop(*NAMES)

    async def run_stray():
        async with serve(site, "n3", join=site.members.values()):
            site.nursery.start_soon(start, site, *pair)
            await wait_until(lambda: False)

    with pytest.raises(quorum.ConfigError, match=f"{stray}.*{real}"):
        await run_stray()
    await wait_until(lambda: len(site.running) == 2)
    await site.wait_converged(pair)


@pytest.mark.long
async def test_a_client_is_not_ready_while_its_own_server_is_not(site, monkeypatch):
    """Its calls succeed through the other machines."""
    await site.bootstrap()
    monkeypatch.setenv("QUORUM_SERVERS", site.members["n3"])
    async with quorum.connect() as client:
        await client.status()
        assert await client.is_ready()
        await site.stop("n3")
        await client.do(Counter.add, 1)
        assert not await client.is_ready()


def test_an_old_disk_stops_if_one_seed_has_the_restored_cluster():
    """The restored cluster is still the smaller one, and another old server answers too."""
    old = quorum.lowlevel.Members(voters=("a", "b", "c"), cluster_id="5d41402abc4b2a76")
    restored = quorum.lowlevel.Members(
        voters=("c",), cluster_id=recovered_id(old.cluster_id, 1 << 50)
    )
    answers = {
        ("b", 1): Mock(HelloReply, members=old),
        ("c", 1): Mock(HelloReply, members=restored),
    }
    with pytest.raises(WrongCluster, match=restored.cluster_id):
        joining._replies_from_own_cluster(old, dict(answers))
