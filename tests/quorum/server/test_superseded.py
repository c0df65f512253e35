"""Old servers stop when they reach their recovered cluster."""

from __future__ import annotations

import os
import shutil

import pytest
import trio

import quorum
from quorum._cli.app import main
from quorum.batteries import Counter
from quorum.errors import ClusterRecovered, WrongCluster, WrongDirectory
from tests.quorum.net.helpers import wait_until
from tests.quorum.net.test_tls import Issuer
from tests.quorum.server.site import NAMES, Site

pytestmark = pytest.mark.long

CLOCK_AHEAD = f"--first-index={1 << 59}"
"""As if the restoring machine's clock were far ahead of the old servers' clocks."""


class RecoveredSite(Site):
    def __init__(self, nursery, home):
        super().__init__(nursery, home)
        self.refusals, self.tls = {}, {}

    async def _serve(self, name, settings, task_status):
        try:
            await super()._serve(name, {"tls": self.tls.get(name)} | settings, task_status)
        except WrongCluster as error:
            if self.running.pop(name, None) is None:
                raise  # it has not started
            self.refusals[name] = str(error)

    async def bootstrap(self):
        await super().bootstrap()
        await self.running["n1"].server.backup(self.home / "backup")

    async def recover(self):
        """Make the directory `new` a cluster of n3 alone, from the files of n3."""
        shutil.copytree(self.home / "n3", self.home / "new")
        await run("recover", self.home / "new", "--members", "n3", "--yes")

    async def restore(self):
        """Do the same from the backup."""
        place = self.home / "new", "--name", "n3", "--cluster", "counter"
        await run("backup", "restore", "--replace", self.home / "backup", *place, CLOCK_AHEAD)

    async def restore_as(self, name, intent):
        """Restore the backup into the directory `new-NAME`."""
        place = self.home / f"new-{name}", f"--name={name}", "--cluster=counter"
        await run("backup", "restore", self.home / "backup", *place, intent)


async def run(*arguments):
    assert 0 == await trio.to_thread.run_sync(main, [*map(str, arguments)])


@pytest.fixture
async def site(nursery, tmp_path):
    return RecoveredSite(nursery, tmp_path)


@pytest.mark.parametrize(("how", "has_tls"), [("recover", True), ("restore", False)])
async def test_servers_from_before_a_recovery_stop_at_boot_and_can_rejoin(site, how, has_tls):
    """They rejoin with empty disks, and the cluster is whole again."""
    if has_tls:
        issuer = Issuer(site.home)
        site.tls = {name: issuer.issue(name) for name in NAMES}
    await site.bootstrap()
    await site.stop(*NAMES)
    await getattr(site, how)()
    await site.start("n3", disk="new")
    await site.start("n1", "n2")
    await wait_until(lambda: len(site.refusals) == 2)
    assert "was recovered as" in site.refusals["n1"]

    assert 2 == await site.running["n3"].do(Counter.add, 1)
    for name in ("n1", "n2"):
        await site.start(name, disk=f"empty-{name}")
        await site.running["n3"].server.add_member(name, site.members[name])
    await site.wait_converged(site.members)


async def test_a_superseded_server_stays_stopped_while_the_survivor_is_down(site):
    """The old majority has even elected a leader, while the survivor was restarting."""
    await site.bootstrap()
    await site.stop(*NAMES)
    await site.recover()
    await site.start("n3", disk="new")
    await site.stop("n3")
    await site.start("n1", "n2")
    await site.wait_converged(site.members)
    await site.start("n3", disk="new")
    await wait_until(lambda: len(site.refusals) == 2)
    await site.stop("n3")
    for name in ("n1", "n2"):
        with pytest.raises(WrongCluster, match="was recovered as"):
            await site.start(name)


async def test_a_restored_server_replaces_an_original_without_a_quorum(site):
    """The last old server stops, although it never restarted."""
    await site.bootstrap()
    await site.stop("n2", "n3")
    await wait_until(lambda: site.running["n1"].server.leader is None)
    await site.restore()
    await site.start("n3", disk="new")
    await wait_until(lambda: "n1" in site.refusals)
    assert 2 == await site.running["n3"].do(Counter.add, 1)


@pytest.mark.parametrize("intent", ["--copy", "--replace"])
async def test_a_trial_at_another_address_does_not_hinder_a_later_recovery(site, intent):
    """The original takes writes during the trial, and then loses its quorum."""
    await site.bootstrap()
    await site.stop("n3")
    await site.restore_as("n3", intent)
    cluster = "counter-copy" if intent == "--copy" else "counter"
    await site.start("n3", disk="new-n3", members={}, bind=site.free.pop(), cluster=cluster)
    assert 1 == await site.running["n3"].read(Counter.get)
    assert 10 == await site.running["n1"].do(Counter.add, 9)
    await site.stop("n2", "n3")

    if intent == "--copy":  # a copy never becomes a replacement
        shutil.rmtree(site.home / "new-n3")
        await site.restore_as("n3", "--replace")
    await site.start("n3", disk="new-n3")
    await wait_until(lambda: "n1" in site.refusals)
    for name in ("n1", "n2"):
        await site.start(name, disk=f"empty-{name}", join=site.members["n3"])
    await site.wait_converged(site.members)


async def test_a_recovery_undoes_a_mistaken_replacement(site):
    """The original keeps all of its writes, and the client follows both times."""
    await site.bootstrap()
    async with quorum.connect(site.members.values(), Counter) as client:
        await site.stop("n3")
        assert 10 == await client.do(Counter.add, 9)
        await site.restore()
        await site.start("n3", disk="new")
        await wait_until(lambda: len(site.refusals) == 2)
        with pytest.raises(ClusterRecovered):
            await client.read(Counter.get)

        await site.stop("n3")
        await run("recover", site.home / "n1", "--members=n1", "--yes", f"--first-index={3 << 58}")
        await site.start("n1")
        with pytest.raises(ClusterRecovered):
            await client.read(Counter.get)
        assert 10 == await client.read(Counter.get)
    for name in ("n2", "n3"):
        await site.start(name, disk=f"empty-{name}", join=site.members["n1"])
    await site.wait_converged(site.members)


@pytest.mark.parametrize("order", [NAMES, NAMES[::-1]], ids=["oldest first", "newest first"])
@pytest.mark.parametrize("setup", ["members", "certificates", "one seed", "copy"])
async def test_a_backup_that_is_restored_on_every_server_gives_one_cluster(site, setup, order):
    """With a single seed, only the backup tells the servers of each other."""
    if setup == "certificates":
        issuer = Issuer(site.home)
        site.tls = {name: issuer.issue(name) for name in NAMES}
    await site.bootstrap()
    await site.stop(*NAMES)
    settings: dict[str, object] = {"cluster": "counter-copy"} if setup == "copy" else {}
    if setup == "one seed":
        settings = {"members": {}, "join": site.members["n1"]}
    for name in NAMES:
        await site.restore_as(name, "--copy" if setup == "copy" else "--replace")
    for name in order:
        await site.start(name, disk=f"new-{name}", bind=site.members[name], **settings)
    await wait_until(lambda: list(site.running) == ["n3"])

    for name in ("n1", "n2"):
        with pytest.raises(WrongCluster, match="was recovered as"):
            await site.start(name, disk=f"new-{name}", bind=site.members[name], **settings)
        await site.start(name, disk=f"empty-{name}", cluster=settings.get("cluster"))
        await site.running["n3"].server.add_member(name, site.members[name])
    await site.wait_converged(site.members)


async def test_the_backup_of_a_copy_takes_over_as_its_warning_says(site, caplog):
    """An operator has repaired the data in a copy. Other restores give no such warning."""
    await site.bootstrap()
    await site.stop(*NAMES)
    await site.restore_as("n1", "--replace")
    await site.restore_as("n2", "--copy")
    await site.start("n2", disk="new-n2", bind=site.members["n2"], cluster="counter-copy")
    repaired = await site.running["n2"].do(Counter.add, 100)
    (site.home / "backup").unlink()
    await site.running["n2"].server.backup(site.home / "backup")
    await site.stop("n2")
    assert "backup of a copy" not in caplog.text

    await site.restore_as("n3", "--replace")
    assert "replaces nothing but that copy" in caplog.text
    await site.start("n3", disk="new-n3", bind=site.members["n3"])
    for name in ("n1", "n2"):
        await site.start(name, disk=f"empty-{name}", join=site.members["n3"])
    await site.wait_converged(site.members)
    async with quorum.connect(list(site.members.values())) as restarted_client:
        assert repaired + 1 == await restarted_client.read(Counter.get)


async def test_a_server_whose_seed_leads_to_a_newer_restore_stays_stopped(site):
    """Both run on new machines. A supervisor restarts the older one while the newer is down."""
    await site.bootstrap()
    await site.stop(*NAMES)
    for name in ("n1", "n2"):
        await site.restore_as(name, "--replace")
    settings = {"members": {}, "join": site.free[:2]}
    await site.start("n2", disk="new-n2", bind=site.free[1], **settings)
    with pytest.raises(WrongCluster, match="was recovered as"):
        await site.start("n1", disk="new-n1", bind=site.free[0], **settings)
    await site.stop("n2")
    with pytest.raises(WrongCluster, match="was recovered as"):
        await site.start("n1", disk="new-n1", bind=site.free[0], **settings)


async def test_a_superseded_server_gives_the_same_reason_when_its_seed_is_back(site):
    """Its seed has joined the recovered cluster, so `join` and its directory both refuse it."""
    await site.bootstrap()
    await site.stop(*NAMES)
    await site.recover()
    await site.start("n3", disk="new")
    await site.start("n2", join=site.members["n1"])
    await wait_until(lambda: "n2" in site.refusals)

    await site.start("n1", disk="empty", join=site.members["n3"])
    await site.wait_converged({name: site.members[name] for name in ("n1", "n3")})
    with pytest.raises(WrongCluster) as refusal:
        await site.start("n2", join=site.members["n1"])
    assert site.refusals["n2"] == str(refusal.value)


async def test_a_running_server_stops_when_its_seed_becomes_its_successor(site, monkeypatch):
    """The seed is on a new machine, so only `join` finds it. A supervisor must see the failure."""
    statuses = []
    monkeypatch.setattr(os, "_exit", statuses.append)
    monkeypatch.setattr("quorum._replica.serve.shutdown", lambda: None)
    await site.bootstrap()
    await site.stop(*NAMES)
    await site.recover()
    await site.start("n1", join=site.free[0], exit_on_failure=True)
    await site.start("n3", disk="new", members={}, bind=site.free[0])
    await wait_until(lambda: "n1" in site.refusals)
    assert "was recovered as" in site.refusals["n1"]
    assert [1] == statuses


async def test_a_later_restore_also_stops_a_restored_cluster_that_has_grown(site):
    """The last of the three machines is restored instead of being added."""
    await site.bootstrap()
    await site.stop(*NAMES)
    await site.restore_as("n1", "--replace")
    await site.start("n1", disk="new-n1")
    await site.start("n2", disk="empty", join=site.members["n1"])
    await site.wait_converged({name: site.members[name] for name in ("n1", "n2")})
    await trio.sleep(1)
    await site.restore_as("n3", "--replace")
    await site.start("n3", disk="new-n3")
    await wait_until(lambda: "n1" in site.refusals and site.running["n2"].server.leader is None)


async def test_a_new_server_keeps_trying_while_its_seed_leads_to_a_copy(site, caplog):
    """It joins once the member is back at that address."""
    await site.bootstrap()
    await site.stop("n3")
    await site.restore_as("n3", "--copy")
    await site.start("n3", disk="new-n3", cluster="counter-copy")
    await site.start("n4", bind=site.free[0], members={}, join=site.members["n3"])
    await wait_until(lambda: "n4 cannot join through" in caplog.text)
    await site.stop("n3")
    await site.start("n3")
    await site.wait_converged(site.members | {"n4": site.free[0]})


async def test_emptied_servers_do_not_block_a_restore(site):
    """The platform has restarted them before the operator arrives."""
    await site.bootstrap()
    await site.stop(*NAMES)
    for name in ("n1", "n2"):
        await site.start(name, disk=f"empty-{name}", join=site.members["n3"])
    await site.restore()
    await site.start("n3", disk="new")
    await site.wait_converged(site.members)
    assert 2 == await site.running["n1"].read(Counter.get)


async def test_a_copy_in_the_place_of_a_member_stops_nobody_and_is_not_followed(site):
    """Each side's `join` even leads only to the other side."""
    await site.bootstrap()
    async with quorum.connect(site.members["n3"], Counter) as client:
        assert 10 == await client.do(Counter.add, 9)
        await site.stop("n3")
        await site.restore_as("n3", "--copy")
        with pytest.raises(WrongDirectory, match="start a copy with `cluster='counter-copy'`"):
            await site.start("n3", disk="new-n3")
        await site.start("n3", disk="new-n3", cluster="counter-copy", join=site.members["n1"])
        assert 101 == await site.running["n3"].do(Counter.add, 100)

        await site.stop("n1")
        await site.start("n1", join=site.members["n3"])
        assert 11 == await client.do(Counter.add, 1)
    await site.stop("n3")
    await site.start("n3")
    await site.wait_converged(site.members)


@pytest.mark.parametrize("cluster", ["counter", "counter-copy"])
async def test_status_fails_for_addresses_of_different_clusters(site, cluster, capsys):
    """Both clusters are ready, and have no member in common."""
    await site.bootstrap()
    await site.restore_as("spare", "--replace" if cluster == "counter" else "--copy")
    await site.start("spare", disk="new-spare", bind=site.free[0], members={}, cluster=cluster)
    await site.running["spare"].do(Counter.add, 1)
    await run("status", site.members["n1"])
    both = ["status", f"{site.members['n1']},{site.free[0]}"]
    assert 1 == await trio.to_thread.run_sync(main, both)
    assert "belong to different clusters" in capsys.readouterr().err


async def test_a_recovered_copy_that_connects_stops_no_server(site, caplog):
    """It has a member's name and files, and the original servers have restarted since."""
    await site.bootstrap()
    await site.stop(*NAMES)
    await site.recover()
    await site.bootstrap()
    place = {"data_dir": site.home / "new", "bind": site.free.pop()}
    async with quorum.serve(Counter(), name="n3", **place) as staging:
        await staging.do(Counter.add, 100)
        for name in ("n1", "n2"):
            await staging.server.add_member(name, site.members[name])
            await wait_refused(caplog, "connection_closed", name)
        await site.wait_converged(site.members)
    assert {} == site.refusals


async def wait_refused(caplog, event, server):
    def is_refusal(record):
        source = getattr(record, "event", None), getattr(record, "server", None)
        return source == (event, server) and "n3 belongs to the cluster" in record.getMessage()

    await wait_until(lambda: any(map(is_refusal, caplog.records)))
