"""An operator does what a message says, and gets a healthy cluster with all acknowledged writes.

`tests/project/advice.toml` lists the messages.
"""

from __future__ import annotations

import re
import shutil

import pytest

import quorum
from quorum._server.lifecycle import divergence
from quorum.batteries import Counter
from quorum.errors import CorruptJournal, WrongDirectory
from quorum.health import check
from tests.quorum.net.helpers import wait_until
from tests.quorum.net.test_tls import Issuer
from tests.quorum.server.site import NAMES
from tests.quorum.server.test_superseded import RecoveredSite, run

pytestmark = pytest.mark.long


@pytest.fixture
async def site(nursery, tmp_path):
    """Three servers that have acknowledged one write, and saved a backup of it."""
    site = RecoveredSite(nursery, tmp_path)
    await site.bootstrap()
    return site


def move_aside(site, *names):
    for name in names:
        (site.home / name).rename(site.home / f"{name}.aside")


async def expect_healthy(site, writes=1):
    """All members are ready, vote, and have the earlier writes as well as a new one."""
    await site.wait_converged(site.members)
    for name in site.members:
        replica = site.running[name]
        assert set(site.members) == set(replica.server.statistics().members.voters)
        assert writes + 1 == await replica.read(Counter.get)


async def test_a_server_with_a_damaged_journal_gets_the_data_from_the_others(site):
    """It restarts with the same settings."""
    await site.stop("n1")
    max(site.home.glob("n1/journal-*")).write_bytes(b"damaged")
    with pytest.raises(CorruptJournal, match="move everything out of"):
        await site.start("n1")

    move_aside(site, "n1")
    await site.start("n1")
    await expect_healthy(site)


@pytest.mark.parametrize("remedy", ["old directories", "quorum recover"])
async def test_both_remedies_for_a_majority_without_data_work(site, remedy):
    """Two machines have booted without their volumes."""
    await site.stop("n1", "n2")
    for name in ("n1", "n2"):
        await site.start(name, disk=f"empty-{name}")
    await wait_until(lambda: remedy in check(site.running["n3"].server.statistics()).why)

    await site.stop("n1", "n2")
    if remedy == "old directories":
        await site.start("n1", "n2")
    else:
        await site.stop("n3")
        await run("recover", site.home / "n3", "--members", "n3", "--yes")
        await site.start("n3")
        for name in ("n1", "n2"):
            await site.start(name, disk=f"empty-{name}")
            await run("members", site.members["n3"], "add", name, site.members[name])
    await expect_healthy(site)


async def test_a_server_that_was_restored_from_a_copy_starts_afresh(site, caplog):
    """The copy lacks a write that the server had acknowledged."""
    follower = next(name for name in NAMES if not site.running[name].server.is_leader)
    await site.stop(follower)
    shutil.copytree(site.home / follower, site.home / "copy")
    await site.start(follower)
    await expect_healthy(site)
    await site.stop(follower)
    await site.start(follower, disk="copy")
    await wait_until(lambda: "restored from a copy?" in caplog.text)

    await site.stop(follower)
    move_aside(site, "copy")
    await site.start(follower, disk="copy")
    await expect_healthy(site, writes=2)


async def test_superseded_servers_join_the_recovered_cluster(site):
    """They keep their other settings, which name them as a majority of the initial voters."""
    await site.stop(*NAMES)
    await site.recover()
    await site.start("n3", disk="new")
    await site.start("n1", "n2")
    await wait_until(lambda: len(site.refusals) == 2)
    assert "start the server with `join`" in site.refusals["n1"]

    move_aside(site, "n1", "n2")
    await site.start("n1", "n2", join=site.members["n3"])
    await expect_healthy(site)


async def bootstrap_another_cluster(site):
    """Start n4 as a cluster of its own, and return its settings."""
    settings = {"members": {"n4": site.free.pop()}}
    await site.start("n4", **settings)
    await site.running["n4"].do(Counter.add, 100)
    return settings


async def test_a_server_of_another_cluster_joins_without_its_directory(site):
    """It was given `join` only after its first start."""
    settings = await bootstrap_another_cluster(site) | {"join": site.members["n1"]}
    await site.stop("n4")
    with pytest.raises(quorum.ConfigError, match="To join that cluster, move the directory aside"):
        await site.start("n4", **settings)

    move_aside(site, "n4")
    await site.start("n4", **settings)
    site.members |= settings["members"]
    await expect_healthy(site)


async def test_a_server_that_was_bootstrapped_separately_is_moved_to_the_cluster(site, caplog):
    """An operator has tried to add it."""
    settings = await bootstrap_another_cluster(site)
    site.members |= settings["members"]
    await run("members", site.members["n1"], "add", "n4", site.members["n4"])
    await wait_until(lambda: "To move a server there" in caplog.text)

    await site.stop("n4")
    move_aside(site, "n4")
    await site.start("n4", **settings)
    await expect_healthy(site)


async def test_a_new_server_takes_the_place_of_the_member_at_its_address(site, caplog):
    """Its first start was under another name."""
    await site.stop("n3")
    settings = {"members": None, "bind": site.members["n3"], "join": site.members["n1"]}
    await site.start("n4", **settings)
    await wait_until(lambda: "with the name n3 and a new directory" in caplog.text)

    await site.stop("n4")
    await site.start("n3", disk="new", **settings)
    await expect_healthy(site)


async def test_a_replacement_is_completed_after_the_new_server_has_joined(site):
    """The old server is dead."""
    await site.stop("n3")
    seed, site.members["n4"] = site.members["n1"], site.free.pop()
    await site.start("n4", join=seed)
    await site.wait_converged(site.members)
    async with quorum.connect(seed) as operator:
        with pytest.raises(ValueError, match="complete the exchange") as refused:
            await operator.replace_member("n3", "n4", site.members["n4"])

    (command,) = re.findall("`quorum (.*)`", str(refused.value))
    await run(*command.replace("SERVERS", seed).split())
    del site.members["n3"]
    await expect_healthy(site, writes=2)


async def test_a_third_server_lets_two_voters_survive_a_failure(site, capsys):
    """The former third server was removed."""
    await site.stop("n3")
    await site.wait_converged(site.members)
    await run("members", site.members["n1"], "remove", "n3")
    del site.members["n3"]
    await run("status", site.members["n1"])
    assert "Add a third server" in capsys.readouterr().err

    site.members["n4"] = site.free.pop()
    await site.start("n4", join=site.members["n1"])
    await expect_healthy(site, writes=2)
    await site.stop("n1")
    assert 4 == await site.running["n4"].do(Counter.add, 1)


async def test_a_renamed_class_keeps_the_name_of_its_cluster(site):
    """The other servers still have the old name."""

    class Tally(Counter):
        pass

    await site.stop("n3")
    settings = {"name": "n3", "data_dir": site.home / "n3", "members": site.members}
    with pytest.raises(WrongDirectory, match="the setting `cluster='counter'`"):
        async with quorum.serve(Tally(), **settings):
            pass

    async with quorum.serve(Tally(), cluster="counter", **settings) as site.running["n3"]:
        await expect_healthy(site)


async def test_a_cluster_that_has_lost_its_data_restores_the_backup_that_was_kept(site):
    """The nightly backup is the first to notice that all servers have started empty."""
    await site.stop(*NAMES)
    move_aside(site, *NAMES)
    await site.start(*NAMES)
    await site.running["n1"].do(Counter.add, 100)
    with pytest.raises(FileExistsError, match="restore the old backup"):
        await site.running["n1"].server.backup(site.home / "backup")

    await site.stop(*NAMES)
    await site.restore()
    await site.start("n3", disk="new")
    for name in ("n1", "n2"):
        await site.start(name, disk=f"empty-{name}", join=site.members["n3"])
    await expect_healthy(site)
    await site.running["n1"].server.backup(site.home / "backup")


@pytest.mark.parametrize("remedy", ["remove the cause", "move its directory aside"])
async def test_a_diverged_server_that_cannot_save_its_state_is_repaired(
    site, caplog, monkeypatch, remedy
):
    """Its disk has no room for the backup."""

    async def fail(*_):
        raise OSError("no space is left")

    monkeypatch.setattr(divergence, "RETRY_SECONDS", 0.1)
    monkeypatch.setattr(divergence, "write_backup", fail)
    await site.running["n3"].read_stale(lambda counter: setattr(counter, "total", 100))
    await wait_until(lambda: "cannot save its diverged state" in caplog.text)
    assert remedy in caplog.text

    if remedy == "remove the cause":
        monkeypatch.undo()
    else:
        await site.stop("n3")
        move_aside(site, "n3")
        await site.start("n3")
    await expect_healthy(site)


async def test_a_server_with_a_duplicate_name_joins_under_another_name(site, caplog):
    """Its settings were copied from a running server."""
    address = site.free.pop()
    settings = {"name": "n3", "data_dir": site.home / "n4", "members": site.members}
    async with quorum.serve(Counter(), bind=address, **settings):
        await wait_until(lambda: "give each server a unique name" in caplog.text)

    site.members["n4"] = address
    with pytest.raises(WrongDirectory, match="correct the directory or the name"):
        await site.start("n4", join=site.members["n1"])
    await site.start("n4", disk="new", join=site.members["n1"])
    await expect_healthy(site)


async def test_a_server_accepts_a_new_member_by_its_role(nursery, tmp_path, caplog):
    """It was down when that member joined."""
    site, issuer = RecoveredSite(nursery, tmp_path), Issuer(tmp_path)
    site.tls = {name: issuer.issue(name) for name in (*NAMES, "n4")}
    await site.bootstrap()
    await site.stop("n3")
    initial, site.members["n4"] = dict(site.members), site.free.pop()
    await site.start("n4", join=f"n1={initial['n1']}")
    await wait_until(lambda: "n4" in site.running["n4"].server.statistics().members.voters)
    await site.wait_converged(site.members)
    await site.stop("n1", "n2")
    caplog.clear()
    caplog.set_level("INFO", "quorum")
    await site.start("n3", members=initial)
    await wait_until(lambda: "n3 is connected to n4" in caplog.text)

    await site.start("n1", "n2", members=initial)
    await expect_healthy(site, writes=2)


async def reset_a_majority_to_copies(site):
    """Leave n3 stopped with a total of 2, and the others running on copies with a total of 101."""
    await site.stop(*NAMES)
    for name in ("n1", "n2"):
        shutil.copytree(site.home / name, site.home / f"copy-{name}")
    await site.start(*NAMES)
    await expect_healthy(site)
    await site.stop("n1", "n2")
    await site.running["n3"].server.take_snapshot()
    last_term = site.running["n3"].server.statistics().term
    await site.stop("n3")
    while True:  # until the copies have a later term, so that n3 cannot be elected
        for name in ("n1", "n2"):
            await site.start(name, disk=f"copy-{name}")
        await site.running["n1"].read(Counter.get)
        if site.running["n1"].server.statistics().term > last_term:
            break
        await site.stop("n1", "n2")
    await site.running["n1"].do(Counter.add, 100)


@pytest.mark.parametrize("kept", ["this server's data", "the leader's"])
async def test_either_side_can_be_kept_if_the_leader_lacks_committed_entries(site, caplog, kept):
    """Each side has acknowledged a write that the other lacks."""
    await reset_a_majority_to_copies(site)
    await site.start("n3")
    await wait_until(lambda: f"To keep {kept}" in caplog.text)

    if kept == "the leader's":
        await site.stop("n3")
        move_aside(site, "n3")
        await site.start("n3")
        await expect_healthy(site, writes=101)
    else:
        await site.stop(*NAMES)
        await run("recover", site.home / "n3", "--members", "n3", "--yes")
        await site.start("n3")
        for name in ("n1", "n2"):
            await site.start(name, disk=f"empty-{name}", join=site.members["n3"])
        await expect_healthy(site, writes=2)
