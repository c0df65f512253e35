"""A fault: the cluster is bootstrapped a second time, and messages of the copy reach the original.

The second cluster has the same server names, and about the same terms. Its messages must have no
effect on servers that know their cluster.
"""

from __future__ import annotations

from random import Random

from quorum._core.effects import Persist, Send
from quorum._core.events import Event, Persisted, Proposed, Received, Recovered
from quorum._core.messages import AppendEntries, NodeId, RequestVote, SnapshotMark
from quorum._core.raft import Raft
from quorum.storage import new_server_id
from tests.simulation.raft.world.node import Node
from tests.simulation.raft.world.world import World

ROUNDS = 16
"""Message rounds of the second cluster: enough for an election, the bootstrap and some commands."""


def bootstrap_again(world: World) -> None:
    """Run a second cluster, and deliver its messages to the servers of the first one."""
    world.counts["second bootstrap"] += 1
    world.trace.note(world.now, "", "a second cluster is bootstrapped")
    for to, event in _messages(world):
        # A server without a cluster answers only the servers that have asked it.
        if event.identity.cluster_id or isinstance(event.message, AppendEntries | RequestVote):
            delay = world.config.election_timeout * world.random.randrange(4) / 4
            world.after(delay, _deliver, world, world.nodes[to], event)


def _deliver(world: World, node: Node, event: Received) -> None:
    if node.disk.is_bootstrapped:  # an empty server rightly joins the first cluster that it hears
        world.post(node, event)


def _messages(world: World) -> list[tuple[NodeId, Received]]:
    random = Random(world.random.getrandbits(64))
    term = max(0, *(node.disk.term - random.randint(0, 2) for node in world.nodes.values()))
    mark, cores = SnapshotMark(members=world.initial_voters), {}
    for name in world.initial_voters.everyone:
        recovered = Recovered(term, mark=mark, server_id=new_server_id(random))
        cores[name] = Raft(name, recovered, world.config, now=0.0, random=random)
    now = min(core.deadline for core in cores.values())
    inboxes: dict[NodeId, list[Event]] = {name: [] for name in cores}
    sent = []
    for tag in range(ROUNDS):
        for name, core in cores.items():
            events, inboxes[name] = [*inboxes[name], Proposed(tag, (b"foreign",))], []
            for effect in core.step(events, now=now):
                if isinstance(effect, Persist):
                    inboxes[name].append(Persisted(effect.ticket))
                elif isinstance(effect, Send):
                    event = Received(name, effect.message, core.identity)
                    inboxes[effect.to].append(event)
                    sent.append((effect.to, event))
    return sent
