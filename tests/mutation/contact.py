"""Mutations of what a server concludes from its contact with another one."""

from __future__ import annotations

from quorum._core import forwarding, raft
from quorum._core.roles import on_chunk_received
from tests.mutation.framework import Scenario, caught_by


@caught_by(Scenario("identity", "chunks_to_a_new_server_id_are_no_contact_with_the_old_one"))
def follower_contact_by_name(patch):
    """A large message that arrives at a new disk counts as a sign of life of the lost one."""

    def mutated(state, name, server_id):
        peer = state.peers.get(name)
        on_chunk_received(state, name, peer.server_id if peer else server_id)

    patch.setattr(raft, "on_chunk_received", mutated)


@caught_by(Scenario("identity", "large_commands_for_a_replaced_leader_prevent_no_election"))
def leader_contact_by_name(patch):
    """A follower takes an empty server with its leader's name for that leader."""

    def mutated(state, name, server_id):
        on_chunk_received(state, name, server_id if state.is_leader else state.leader_server_id)

    patch.setattr(raft, "on_chunk_received", mutated)


@caught_by(Scenario("identity", "large_commands_for_a_restarted_leader_prevent_no_election"))
def contact_with_former_leader(patch):
    """A follower stays with a server that receives its commands, but no longer leads."""
    on_reply = forwarding.on_forward_reply

    def mutated(state, reply):
        known = state.leader_server_id
        on_reply(state, reply)
        state.leader_server_id = known

    patch.setattr(forwarding, "on_forward_reply", mutated)
