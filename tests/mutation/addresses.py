"""Mutations of addresses: who owns one, and what it means if one is not known."""

from __future__ import annotations

from quorum.net._peer import Peer
from quorum.net._tcp import TcpLinks
from tests.mutation.framework import NamedTest, caught_by

TESTS = "tests/quorum/net/test_own_address.py::"
MOVES = "tests/quorum/server/test_addresses.py::"


@caught_by(
    NamedTest(TESTS + "test_cluster_discovery_waits_for_an_initial_voter_with_an_unknown_address")
)
def unknown_initial_voter_not_awaited(patch):
    """An initial voter without an address counts as having answered."""
    find_cluster = TcpLinks.find_cluster

    async def mutated(links, initial_voters):
        known = {links.name, *links.peer_addresses}
        return await find_cluster(links, [name for name in initial_voters if name in known])

    patch.setattr(TcpLinks, "find_cluster", mutated)


@caught_by(
    NamedTest(MOVES + "test_a_replaced_server_that_runs_again_does_not_displace_its_successor")
)
def replaced_server_takes_over(patch):
    """The newest connection is used, whichever data directory is at its other end."""

    def mutated(peer):
        peer.connections = list(peer.processes)

    patch.setattr(Peer, "_sort_connections", mutated)
