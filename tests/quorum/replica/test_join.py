"""Servers with `join` add themselves, and never bootstrap a cluster."""

from __future__ import annotations

import logging

import pytest
import trio

import quorum
from quorum.batteries import Counter
from quorum.settings import _joining as joining
from quorum.settings import load_settings
from quorumkit._tls.secret import new_secret
from tests.quorum.net.helpers import wait_until
from tests.quorum.server.site import NAMES, QUICK, Site


@pytest.fixture
async def site(nursery, tmp_path, monkeypatch):
    monkeypatch.setenv("QUORUM_SECRET", new_secret())
    monkeypatch.setattr(joining, "RETRY_SECONDS", 0.05)
    return Site(nursery, tmp_path)


async def start(site, name, **settings):
    """Let n1 bootstrap a cluster, or another server join n1."""
    first = site.members["n1"]
    usual = {"members": {"n1": first}} if name == "n1" else {"members": None, "join": first}
    await site.start(name, **{"bind": site.members[name], **usual, **settings})


async def grow(site):
    for name in reversed(NAMES):
        await start(site, name)
    await site.wait_converged(site.members)


@pytest.mark.long
async def test_two_servers_join_at_once_without_bootstrapping_a_cluster(site, caplog):
    """They are a majority of `members`, and their first seed never answers."""
    seeds = [site.free.pop(), site.members["n1"]]
    initial_voters = {name: site.members[name] for name in ("n2", "n3")}
    await site.start("n2", "n3", members=initial_voters, join=seeds)
    await wait_until(lambda: "n3 cannot join through" in caplog.text)
    assert () == site.running["n2"].server.statistics().members.voters
    await start(site, "n1")
    await site.wait_converged(site.members)
    assert NAMES == site.running["n1"].server.statistics().members.voters


@pytest.mark.long
async def test_joining_is_idempotent_even_with_an_empty_disk_or_a_new_address(site):
    """A service manager repeats the command, whatever has happened to the machine."""
    await grow(site)
    for disk, address in [("n3", None), ("empty", None), ("moved", site.free.pop())]:
        await site.stop("n3")
        site.members["n3"] = address or site.members["n3"]
        await start(site, "n3", disk=disk)
        await site.wait_converged(site.members)


@pytest.mark.long
async def test_the_first_server_can_rejoin_after_disk_loss(site, caplog):
    """With `join`, it bootstraps no second cluster after losing its disk."""
    await grow(site)
    await site.stop("n1")
    await start(site, "n1")
    assert "give it a `join`" in caplog.text
    for disk in ("n1", "empty"):
        await site.stop("n1")
        await start(site, "n1", disk=disk, members=None, join=site.members["n2"])
        await site.wait_converged(site.members)


@pytest.mark.long
async def test_servers_that_have_all_moved_find_each_other_through_one_seed(site):
    """All addresses that they have stored are dead."""
    await grow(site)
    await site.stop(*NAMES)
    site.members = {name: site.free.pop() for name in NAMES}
    await grow(site)


@pytest.mark.long
async def test_a_removed_server_stays_out(site, monkeypatch):
    """It was removed while it was down, so at its start it does not know."""
    await grow(site)
    await site.stop("n3")
    async with quorum.connect(site.members["n1"]) as operator:
        await operator.remove_member("n3")
        ask, has_asked = joining.Joiner._join_through, trio.Event()

        async def ask_and_tell(joiner, seed):
            await ask(joiner, seed)
            if joiner._server.name == "n3":
                has_asked.set()

        monkeypatch.setattr(joining.Joiner, "_join_through", ask_and_tell)
        await start(site, "n3")
        await wait_until(has_asked.is_set)
        assert ("n1", "n2") == (await operator.status()).members.everyone
    await site.wait_converged({name: site.members[name] for name in ("n1", "n2")})


async def test_a_server_on_a_wildcard_address_joins_with_its_source_address(site):
    """Nobody could dial 0.0.0.0."""
    await start(site, "n1")
    await start(site, "n2", bind=site.members["n2"].replace("127.0.0.1", "0.0.0.0"))
    await site.wait_converged({name: site.members[name] for name in ("n1", "n2")})


async def test_a_server_of_another_application_is_not_added(site):
    """The names of their clusters differ. It stops, and names both."""
    await start(site, "n1")
    await site.running["n1"].do(Counter.add, 1)
    addresses = {"bind": site.members["n2"], "join": site.members["n1"]}
    with pytest.raises(quorum.ConfigError, match=r"'counter'.*'other'"):
        async with quorum.serve(Counter(), data_dir=site.home / "n2", cluster="other", **addresses):
            await wait_until(lambda: False)
    await site.wait_converged({"n1": site.members["n1"]})


@pytest.mark.long
async def test_an_unnamed_server_stays_named_after_its_first_address(site):
    """Its directory has that name."""
    await start(site, "n1")
    first, moved = site.members["n2"], site.free.pop()
    settings = {"data_dir": site.home / "new", "join": site.members["n1"], "raft": QUICK}
    with pytest.raises(quorum.ConfigError, match="name is missing"):
        load_settings(bind="0.0.0.0:7000", **settings)
    for address in (first, moved):
        async with quorum.serve(Counter(), bind=address, **settings) as replica:
            await site.wait_converged({"n1": site.members["n1"], first: address})
            await replica.do(Counter.add, 1)


async def test_concurrent_membership_changes_are_serialized(cluster, autojump_clock):
    """All are asked for at the same moment, so they expect the same configuration."""
    await cluster.start()
    leader = await cluster.leader()
    moving, leaving = cluster.followers(leader)
    await trio.sleep(1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(moving.replace_member, moving.name, moving.name, "10.0.0.2:7000")
        nursery.start_soon(moving.add_member, "new", "10.0.0.4:7000")
        nursery.start_soon(leader.remove_member, leaving.name)
    members = leader.statistics().members
    assert {leader.name, moving.name, "new"} == set(members.everyone)
    assert "10.0.0.2:7000" == dict(members.addresses)[moving.name]


def test_an_unset_variable_as_seed_bootstraps_no_cluster():
    """An empty `join` is not the same as none."""
    with pytest.raises(quorum.ConfigError, match="join is empty"):
        load_settings(data_dir="data", cluster="shop", bind="127.0.0.1:7000", join="")


@pytest.mark.long
async def test_the_advice_on_an_address_conflict_is_not_buried_in_the_log(site, caplog):
    """The others keep dialing that member, and hang up when another server answers."""
    caplog.set_level(logging.DEBUG, logger="quorum")
    await grow(site)
    await site.stop("n3")
    site.members["n4"] = site.members["n3"]
    await start(site, "n4")

    def levels():
        return [
            record.levelno for record in caplog.records if "n4 is connected" in record.getMessage()
        ]

    await wait_until(lambda: len(levels()) > 4 and "To take its place" in caplog.text)
    assert levels().count(logging.INFO) <= 2
