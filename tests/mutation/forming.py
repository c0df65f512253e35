"""Mutations of self-forming clusters: one identity, one bootstrap, one readiness."""

from __future__ import annotations

from attrs import evolve

from catalog._cluster import autopilot, bootstrap_task
from catalog._cluster.autopilot_task import Autopilot
from catalog._cluster.bootstrap import advance
from catalog._cluster.config.tls import check_role
from catalog._cluster.members import KnownAgents
from catalog._cluster.membership import Membership
from catalog._cluster.rpc import handshake
from catalog._cluster.rpc.identity import ClusterIdentity
from catalog._cluster.status import AgentStatus
from rumor.wire._codec import Wire
from tests.mutation.framework import NamedTest, caught_by

IDENTITY = "tests/catalog/cluster/test_identity.py::"
FORGED = "tests/catalog/cluster/test_forged_recoveries.py::"
FORMING = "tests/catalog/cluster/test_forming.py::"
AUTOPILOT = "tests/catalog/cluster/test_autopilot.py::"
FOLLOWS = IDENTITY + "test_a_client_does_not_follow_an_address_into_another_cluster"


@caught_by(NamedTest(FOLLOWS))
def any_cluster_answers(patch):
    """A client uses whichever cluster has the address."""

    def accepts(identity, theirs):
        # An empty ID must not replace a known one, or the test's cluster may never bootstrap.
        return bool(theirs) or not identity.id

    patch.setattr(ClusterIdentity, "accepts", accepts)


@caught_by(NamedTest(IDENTITY + "test_two_clusters_cannot_be_joined"))
def gossip_without_a_cluster_id(patch):
    """The gossip pools of two clusters merge."""
    patch.setattr(Wire, "set_cluster_id", lambda *_: None)


@caught_by(NamedTest(IDENTITY + "test_a_new_agent_ignores_the_cluster_of_its_predecessor"))
def called_into_another_cluster(patch):
    """An empty agent belongs to the first cluster that calls its name and address."""
    patch.setattr("rumor._trio.agent.Agent.filter_inbound", lambda *_: None)


@caught_by(
    NamedTest(IDENTITY + "test_a_bootstrapping_server_ignores_the_cluster_of_its_predecessor")
)
def called_after_the_join(patch):
    """An agent takes calls once it has joined, although it knows no cluster ID."""
    join = Membership.join

    async def join_and_take_calls(membership, discover=None):
        await join(membership, discover)
        membership._inbound_filter.awaits_former_cluster = lambda: True

    patch.setattr(Membership, "join", join_and_take_calls)


@caught_by(
    NamedTest(IDENTITY + "test_an_empty_server_takes_no_log_from_the_cluster_of_its_predecessor")
)
def log_of_any_cluster(patch):
    """A server with an empty log follows the first leader that calls it."""
    patch.setattr("quorum.net._tcp.TcpLinks._check_cluster", lambda *_: None)


@caught_by(NamedTest(IDENTITY + "test_an_agent_that_has_used_a_recovered_cluster_knows_its_id"))
def recovery_known_only_by_gossip(patch):
    """An agent uses the recovered cluster, and keeps the ID of its predecessor."""
    patch.setattr(ClusterIdentity, "follow", lambda *_: None)


@caught_by(NamedTest(IDENTITY + "test_a_recovery_is_known_while_gossip_has_the_old_address"))
def recovery_not_announced(patch):
    """A recovered server at a new address waits until gossip accepts it."""
    patch.setattr("catalog._cluster.recoveries.TOLD_MAX", 0)


@caught_by(NamedTest(FORGED + "test_the_gossip_key_cannot_announce_a_recovery"))
def gossip_proves_a_recovery(patch):
    """An agent adopts the newest ID in any member's metadata."""
    read = KnownAgents.read

    def read_and_believe(agents):
        read(agents)
        for agent in agents.known.values():
            agents.identity.learn(agent.metadata.cluster_id)

    patch.setattr(KnownAgents, "read", read_and_believe)


@caught_by(NamedTest(FORGED + "test_only_a_server_proves_a_recovery_by_calling"))
def client_agent_proves_a_recovery(patch):
    """The handshake of any agent stops the servers."""

    def skip_server_role(stream, roles, datacenter=""):
        if roles != ("server",):
            check_role(stream, roles, datacenter)

    patch.setattr(handshake, "check_role", skip_server_role)


@caught_by(NamedTest(FORMING + "test_a_dead_server_is_not_healthy_because_its_address_answers"))
def any_agent_answers_for_a_server(patch):
    """The autopilot takes the readiness of whoever has a server's address."""
    ask = Autopilot._call_server

    def mutated(it, name, method, *arguments):
        return ask(it, name, method, *(() if method is AgentStatus.ready else arguments))

    patch.setattr(Autopilot, "_call_server", mutated)


@caught_by(NamedTest(FORMING + "test_new_servers_do_not_bootstrap_while_the_old_ones_are_down"))
def bootstrapped_despite_a_cluster_id(patch):
    """Empty servers ignore the cluster that other agents have told them of."""
    patch.setattr(bootstrap_task, "advance", lambda *given, **_: advance(*given))


@caught_by(NamedTest(FORMING + "test_a_grown_cluster_keeps_its_voters_until_one_is_replaced"))
def lost_voter_removed(patch):
    """The autopilot removes a lost voter as if it had left."""
    remove = autopilot._remove_departed

    def remove_silent(members, states):
        left = autopilot.GossipStatus.LEFT
        states = {
            n: evolve(state, status=left) if state.silent else state for n, state in states.items()
        }
        return remove(members, states)

    patch.setattr(autopilot, "_remove_departed", remove_silent)


@caught_by(NamedTest(FORMING + "test_a_new_server_is_ready_only_when_it_votes"))
def ready_without_a_vote(patch):
    """A learner of the autopilot counts as one that is not meant to vote."""
    patch.setattr(Autopilot, "_amend_statistics", lambda _autopilot, statistics: statistics)
