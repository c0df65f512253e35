"""Which address a server chooses, and which of two servers with one name its peers talk to."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
import trio

from quorum._core.messages import Identity
from quorum.net._addresses import OwnAddress
from quorum.net._peer import Peer, PeerProcess
from quorum.net.wire import Announcement
from quorumkit._dialer import Dialer
from tests.quorum.net.helpers import open_links

OLD, NEW, NAMED = ("10.0.0.1", 1), ("10.0.0.2", 1), ("ann.example", 1)
LOCAL, EVERYWHERE = ("127.0.0.1", 1), ("::", 1)


@pytest.mark.parametrize(
    ("given", "bind", "stored", "confirmed", "expected"),
    [
        pytest.param(NEW, NEW, OLD, [], NEW, id="settings that agree need no probe"),
        pytest.param(OLD, NEW, OLD, [], None, id="settings that differ do"),
        pytest.param(None, NEW, OLD, [OLD, NEW], OLD, id="a stored address that works stays"),
        pytest.param(None, EVERYWHERE, NAMED, [NEW], NAMED, id="a name stays while DNS is late"),
        pytest.param(NEW, EVERYWHERE, NAMED, [NEW], NEW, id="an edit replaces a name"),
        pytest.param(None, EVERYWHERE, LOCAL, [NEW, LOCAL], NEW, id="loopback comes last"),
    ],
)
def test_a_server_chooses_its_best_address(given, bind, stored, confirmed, expected):
    """It goes by its settings, and by the probes that have reached it."""
    own = OwnAddress(given, bind)
    for address in confirmed:
        own.confirm(address)

    assert expected == own.choose(stored)


@pytest.mark.parametrize(("member_id", "index"), [("new", 9), ("old", 1), ("", 9)])
def test_messages_go_to_the_successor_of_a_replaced_server(member_id, index):
    peer = Peer("ann", Dialer((), seconds=1), NEW)
    peer.update_membership(member_id, index)
    peer.opened(Mock(), PeerProcess("new", Announcement(OLD, NEW, 9)))
    peer.opened(Mock(), PeerProcess("old", Announcement(OLD, OLD, 1)))

    assert "new" == peer.process.server_id


async def test_cluster_discovery_waits_for_an_initial_voter_with_an_unknown_address(nursery):
    """It may be the last server with the data, so the search waits for its address."""
    ann, _ = await open_links(nursery, "ann", await_initial_voters=True)
    bob, mailbox = await open_links(nursery, "bob")
    mailbox.identity = Identity("disk", "living")

    async def learn_late():
        await trio.sleep(0.1)
        ann.learn("bob", bob.address)

    nursery.start_soon(learn_late)
    assert ("bob", "living") == await ann.find_cluster(["ann", "bob"])
