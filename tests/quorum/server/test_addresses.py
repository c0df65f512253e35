"""Servers change their addresses, and the cluster is whole again without any command."""

from __future__ import annotations

from contextlib import suppress
from math import inf

import pytest
import trio
import trustme

import quorum
from quorum._cli.app import main
from quorum._server.lifecycle.addresses import POLL_SECONDS
from quorum.backup import restore
from quorum.batteries import Counter
from quorum.lowlevel import Members
from quorum.net._announcer import Announcer
from tests.quorum.server.site import NAMES, QUICK, Site


@pytest.fixture
async def site(nursery, tmp_path):
    """A site whose servers do not run yet."""
    return Site(nursery, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("disk", ["n3", "empty"])
async def test_a_server_changes_its_address_over_tls(site, disk):
    """Its certificate has only its name, and its peers learn its host from an encrypted stream."""
    authority, tls = trustme.CA(), {}
    authority.cert_pem.write_to_path(site.home / "ca.pem")
    for name in NAMES:
        file = site.home / f"{name}.pem"
        issued = authority.issue_cert(name, "server.dc1.catalog")
        issued.private_key_and_cert_chain_pem.write_to_path(file)
        tls[name] = quorum.Tls(ca=site.home / "ca.pem", cert=file, key=file)
        await site.start(name, tls=tls[name])
    await site.wait_converged(site.members)
    await site.stop("n3")
    new = site.free.pop()
    await site.start("n3", disk=disk, tls=tls["n3"], bind=new.replace("127.0.0.1", "0.0.0.0"))
    await site.wait_converged(site.members | {"n3": new})


@pytest.mark.long
@pytest.mark.parametrize(("disk", "host"), [("n3", "127.0.0.1"), ("empty", "0.0.0.0")])
async def test_a_server_returns_at_a_new_address(site, disk, host):
    """Nobody edits `members`. The others restart meanwhile, so each time it needs a snapshot."""
    await site.bootstrap()
    new = site.free.pop()
    for _ in range(2):
        await site.stop("n3")
        await site.running["n1"].do(Counter.add, 1)
        await site.running["n2"].read(Counter.get)
        await site.stop("n1", "n2")
        await site.start("n1", "n2")
        await site.start("n3", disk=disk, bind=new.replace("127.0.0.1", host), insecure=True)
        await site.wait_converged(site.members | {"n3": new})


@pytest.mark.long
@pytest.mark.parametrize("are_swapped", [False, True])
async def test_a_readdressed_cluster_survives_a_new_disk_and_any_server_failure(
    site, are_swapped, caplog
):
    """The new disk makes the leader write configurations, which must not bring old addresses."""
    await site.bootstrap()
    await site.stop(*NAMES)
    first, *others = site.members.values()
    site.members = dict(zip(NAMES, [*others, first] if are_swapped else site.free, strict=True))
    await site.bootstrap()
    await site.stop("n3")
    (site.home / "n3").rename(site.home / "lost")
    await site.start("n3")
    await site.wait_converged(site.members)
    await site.lose_each_in_turn(site.members)
    assert "it has our own name" not in caplog.text  # a server may have dialled itself


async def test_a_stable_cluster_stops_polling_addresses_quickly(site, monkeypatch):
    """With an infinite idle interval, the servers must stop polling the configuration."""
    await site.bootstrap()
    looks = []
    monkeypatch.setattr(Announcer, "update_membership", lambda *look: looks.append(look))
    monkeypatch.setattr("quorum._server.lifecycle.addresses.STABLE_POLL_SECONDS", inf)
    with trio.fail_after(30):
        seen = None
        while seen != len(looks):
            seen = len(looks)
            await trio.sleep(3 * POLL_SECONDS)


async def test_a_learner_that_has_moved_is_found(site):
    """It never campaigns, so it has no message of Raft to send."""
    await site.bootstrap()
    await site.running["n1"].server.change_members(Members(voters=NAMES[:2], learners=["n3"]))
    await site.wait_converged(site.members)
    await site.stop("n3")
    await site.start("n3", bind=site.free[0])
    await site.wait_converged(site.members | {"n3": site.free[0]})


@pytest.mark.long
async def test_a_replaced_server_that_runs_again_does_not_displace_its_successor(site):
    """It is at the address in `members`, and its connections are the newest."""
    await site.bootstrap()
    await site.stop("n3")
    await site.start("n3", disk="empty", bind=site.free[0])
    addresses = site.members | {"n3": site.free[0]}
    await site.wait_converged(addresses)
    index = site.running["n3"].server.statistics().members_index

    await site.start("twin", name="n3", disk="n3")
    await trio.sleep(4 * QUICK.election_timeout)
    assert index == site.running["n1"].server.statistics().members_index
    await site.stop("n1")
    await site.wait_converged(addresses)
    await site.start("n1")
    await site.wait_converged(addresses)
    assert index == site.running["n1"].server.statistics().members_index


async def test_the_address_of_a_proxy_is_preferred_as_soon_as_it_answers(site):
    """Until then, these settings look like those of a server that has moved."""
    await site.bootstrap()
    await site.stop("n3")
    await site.start("n3", bind=site.free[0])
    await site.wait_converged(site.members | {"n3": site.free[0]})
    await site.proxy(site.members["n3"], site.free[0])
    await site.wait_converged(site.members)


async def test_a_server_that_is_added_behind_a_proxy_keeps_that_address(site):
    """Its own settings do not mention the proxy."""
    await site.bootstrap()
    outer, inner, _ = site.free
    await site.proxy(outer, inner)
    await site.start("n4", bind=inner)
    await site.running["n1"].server.add_member("n4", outer)
    await site.wait_converged(site.members | {"n4": outer})
    await trio.sleep(2 * QUICK.election_timeout)
    await site.wait_converged(site.members | {"n4": outer})


async def test_a_backup_is_restored_at_another_address(site):
    """The only server stores its address without the help of a peer, and the cluster grows."""
    await site.bootstrap()
    await site.running["n1"].server.backup(site.home / "backup")
    await site.stop(*NAMES)
    storage = quorum.lowlevel.JournalStorage(site.home / "restored", name="n1", cluster="counter")
    await restore(site.home / "backup", storage, Members(voters=["n1"]), replace=True)
    first, second, _ = site.free

    await site.start("n1", disk="restored", bind=first)
    await site.wait_converged({"n1": first})
    await site.start("n4", bind=second)
    await site.running["n1"].server.add_member("n4", second)
    await site.wait_converged({"n1": first, "n4": second})


async def test_status_does_not_count_on_followers_that_reach_only_the_leader(
    site, monkeypatch, capsys
):
    """All three are ready, but a firewall would keep n2 and n3 from electing another leader."""
    introduce = quorum.lowlevel.TcpLinks._initiate_handshake

    async def firewall(links, name, *arguments):
        if {links.name, name} == {"n2", "n3"}:
            raise ConnectionError("blocked")
        return await introduce(links, name, *arguments)

    async def wait_for_status(*phrases):
        with trio.fail_after(60):
            output = ""
            while not all(phrase in output for phrase in phrases):
                leader = site.running[site.running["n1"].server.leader or "n1"]
                with suppress(quorum.QuorumError):  # only n1 can lead all three
                    await leader.server.transfer_leadership("n1")
                await trio.to_thread.run_sync(main, ["status", site.members["n1"]])
                output = "".join(capsys.readouterr())

    await site.bootstrap()
    await site.stop("n3")
    monkeypatch.setattr(quorum.lowlevel.TcpLinks, "_initiate_handshake", firewall)
    await site.start("n3")
    await wait_for_status("no connection with n2", "can lose 0 servers")

    monkeypatch.undo()
    await wait_for_status("can lose 1 server")
