"""Broken rules of addresses: who owns one, and what it means if one is not known."""

from __future__ import annotations

from quorum.net._peer import Peer
from quorum.net._tcp import TcpLinks
from tests.mutation.rows import Named, broken

TESTS = "tests/quorum/net/test_own_address.py::"
MOVES = "tests/quorum/trio/test_addresses.py::"


@broken(Named(TESTS + "test_a_founder_whose_address_is_not_known_has_not_answered"))
def unknown_founder_not_awaited(patch):
    """A founder without an address counts as having answered."""
    find_cluster = TcpLinks.find_cluster

    async def mutated(links, founders):
        known = {links.id, *links.peer_addresses}
        return await find_cluster(links, [name for name in founders if name in known])

    patch.setattr(TcpLinks, "find_cluster", mutated)


@broken(Named(MOVES + "test_a_replaced_server_that_runs_again_takes_nothing_back"))
def replaced_server_takes_over(patch):
    """The newest connection is used, whichever data directory is at its other end."""

    def mutated(peer):
        peer.connections = list(peer.processes)

    patch.setattr(Peer, "_sort_connections", mutated)
