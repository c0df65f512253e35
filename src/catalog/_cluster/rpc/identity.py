"""The cluster that an agent or a client belongs to: Raft's cluster ID, and nothing else.

Platforms reuse names and addresses, so they prove nothing. Each agent and client keeps the first ID
that it learns. It only ever moves on to a cluster that was recovered from that one
(`quorum._core.extensions.lineage`). Only a handshake can cause that move, never gossip.
"""

from __future__ import annotations

from collections.abc import Callable

import trio
from attrs import define, field

from catalog.errors import ProtocolError
from quorumkit._net.cluster_ids import succeeds


class OtherCluster(ProtocolError):
    """The other end of a connection does not belong to the cluster of this end."""


@define(eq=False)
class ClusterIdentity:
    """The ID of the newest cluster that this agent or client has used."""

    id: str = ""
    """Empty until a cluster is known."""
    on_change: Callable[[], None] = lambda: None
    _changed: trio.Event = field(factory=trio.Event, init=False)

    async def wait_known(self) -> None:
        """Wait until there is an ID."""
        if not self.id:
            await self._changed.wait()

    def accepts(self, theirs: str) -> bool:
        """Return whether an agent with this ID may answer our requests.

        It may if it belongs to our cluster or to one recovered from it, or if we know no ID yet.
        """
        return theirs == self.id or not self.id or succeeds(theirs, self.id)

    def check(self, theirs: str) -> None:
        """Raise `OtherCluster` unless an agent with this ID may answer our requests."""
        if not self.accepts(theirs):
            their_cluster = f"the cluster with ID {theirs[:64]}" if theirs else "no cluster yet"
            raise OtherCluster(
                f"it belongs to {their_cluster}, but the caller's cluster has ID {self.id}"
            )

    def learn(self, theirs: str) -> None:
        """Adopt this ID if we know none yet, or if its cluster was recovered from ours."""
        if self.accepts(theirs):
            self.replace(theirs)

    def follow(self, theirs: str) -> None:
        """Adopt this ID only if its cluster was recovered from ours; never as our first ID."""
        if self.id and succeeds(theirs, self.id):
            self.replace(theirs)

    def replace(self, cluster_id: str) -> None:
        """Adopt this ID unconditionally."""
        if cluster_id != self.id:
            self.id = cluster_id
            self._changed.set()
            self.on_change()
