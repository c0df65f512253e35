"""Implements the `join` setting: a server finds its cluster at those addresses and adds itself.

The server acts as an ordinary client, so it needs the same permissions as an operator. Only a
server without data adds itself, and only once, so a server that an operator has removed stays out.

A server with data checks that it belongs to the same cluster as the seeds, and stops if it does
not.
"""

from __future__ import annotations

from collections.abc import Sequence
from logging import INFO, WARNING
from pathlib import Path
from typing import Final

import trio

from quorum._client.client import connect
from quorum._client.core.cluster import KnownCluster
from quorum._client.core.connection import HelloReply
from quorum._client.handshakes import HelloReplies, handshake_with_all
from quorum._core.extensions.lineage import is_copy
from quorum._core.messages import Members
from quorum._log import log_event
from quorum._server.lifecycle.superseded import stop_if_superseded
from quorum._server.server import Server, loop_of
from quorum.errors import ConfigError, QuorumError, WrongCluster
from quorum.net._tcp import TcpLinks
from quorum.net._tls import BaseTls
from quorum.storage._acceptance import directory_of
from quorumkit._dialer.policy import DialError
from quorumkit._net.addresses import Address, format_address
from quorumkit._net.cluster_ids import succeeds
from quorumkit._tasks.nursery import background_tasks
from quorumkit._tasks.outage import Outage

RETRY_SECONDS: Final = 1.0
ANSWER_SECONDS_MAX: Final = 15.0
"""The handshake timeout. It allows for an unresponsive name server."""
START_SECONDS_MAX: Final = 2.0
"""A silent seed delays a start by this time. It is asked again while the server runs."""


async def check_seeds(
    seeds: Sequence[str], tls: BaseTls | None, ours: Members, directory: Path | None = None
) -> bool:
    """Return whether a seed has a cluster.

    Raise `WrongCluster` if it was recovered from ours, and `ConfigError` if it is unrelated.
    """
    cluster = KnownCluster(seeds)
    answers = await handshake_with_all(cluster.names, cluster, tls, START_SECONDS_MAX)
    return bool(_replies_from_own_cluster(ours, answers, directory))


def _replies_from_own_cluster(
    ours: Members, answers: HelloReplies, directory: Path | None = None
) -> list[HelloReply]:
    """Return the replies from our cluster, or from any if we have none; see `check_seeds`.

    One stray machine among the seeds must not stop a healthy cluster. So a smaller cluster counts
    only if all seeds lead elsewhere, or if it was recovered from ours. The old servers of a
    recovered cluster never count, and a copy and its original ignore each other.
    """
    our_id = ours.cluster_id
    own_replies: list[HelloReply] = []
    foreign_clusters: dict[Address, Members] = {}
    for address, answer in answers.items():
        if isinstance(answer, HelloReply) and (their_id := answer.members.cluster_id):
            if our_id in ("", their_id):
                own_replies.append(answer)
            elif is_copy(our_id) == is_copy(their_id) and not succeeds(our_id, their_id):
                stop_if_superseded(directory, our_id, their_id)
                foreign_clusters[address] = answer.members
    for address, theirs in foreign_clusters.items():
        is_smaller = len(theirs.everyone) < len(ours.everyone)
        if not is_smaller or len(foreign_clusters) == len(answers):
            raise ConfigError(
                f"this server stops, because its directory belongs to {_describe(ours)}, but "
                f"`join` leads to {_describe(theirs)} at {format_address(address)}. Check with "
                f"`quorum status` which is the current one. To join that cluster, move the "
                f"directory aside; its data is not merged. Otherwise correct `join`, or stop that "
                f"server"
            )
    return own_replies


def _describe(members: Members) -> str:
    return f"the cluster with ID {members.cluster_id} ({', '.join(members.everyone)})"


class Joiner:
    """Asks the servers at the `seeds` for the cluster, whenever its own server has no leader."""

    def __init__(self, server: Server, links: TcpLinks, seeds: Sequence[str]) -> None:
        self._server = server
        self._links = links
        self._seeds = seeds
        self._has_been_member = False
        self._is_copy: dict[str, bool] = {}
        self._add_member_lock = trio.Lock()

    async def run(self) -> None:
        """Run until cancelled. Each seed has its own task, so a silent one delays no other."""
        async with background_tasks() as nursery:
            for seed in self._seeds:
                nursery.start_soon(self._poll_seed, seed)
            while self._seeds and not await self._seeds_match_cluster():  # noqa: ASYNC110 - it asks others
                await trio.sleep(RETRY_SECONDS)
            await trio.sleep_forever()

    async def _seeds_match_cluster(self) -> bool:
        """Return whether the seeds lead to our cluster. They may have been down at the start."""
        statistics = self._server.statistics()
        if not statistics.cluster_id:
            return False
        answers = await self._ask(KnownCluster(self._seeds))
        directory = directory_of(loop_of(self._server).storage)
        own = _replies_from_own_cluster(statistics.members, answers, directory)
        return len(own) == len(answers) or any(reply.server != statistics.name for reply in own)

    async def _ask(self, cluster: KnownCluster) -> HelloReplies:
        return await handshake_with_all(cluster.names, cluster, self._links.tls, ANSWER_SECONDS_MAX)

    async def _poll_seed(self, seed: str) -> None:
        outage = Outage()
        name = self._server.name
        while True:
            statistics = self._server.statistics()
            self._has_been_member |= bool(statistics.members.cluster_id)
            is_bootstrapping = not statistics.cluster_id and statistics.members.voters == (name,)
            try:
                if statistics.leader is None and not (statistics.removed or is_bootstrapping):
                    await self._join_through(seed)
            except (QuorumError, OSError, ValueError, trio.BrokenResourceError) as error:
                reason = str(error)
                causes = error.errors if isinstance(error, DialError) else ()
                is_refused = any(isinstance(cause, WrongCluster) for cause in causes)
                if is_refused and not (statistics.cluster_id or self._is_copy.get(seed)):
                    raise ConfigError(f"this server stops, as it cannot join: {reason}") from error
                if self._server.leader is None and outage.failed(reason, trio.current_time()):
                    text = "%(server)s cannot join through %(address)s, and keeps trying: %(error)s"
                    log_event(WARNING, "join_failed", text, server=name, address=seed, error=reason)
            await trio.sleep(RETRY_SECONDS)

    async def _join_through(self, seed: str) -> None:
        """Tell the links where the members are, and add this server if it is new."""
        cluster = KnownCluster([seed])
        cluster.id = self._server.statistics().cluster_id
        ((address, hello_reply),) = (await self._ask(cluster)).items()
        if not isinstance(hello_reply, HelloReply):
            raise ConnectionError(hello_reply)
        self._is_copy[seed] = is_copy(hello_reply.members.cluster_id)
        has_cluster = bool(hello_reply.members.cluster_id)
        if hello_reply.server == self._server.name and (cluster.id or not has_cluster):
            return  # all machines may have the same seeds
        if not hello_reply.server or not has_cluster:
            raise ConnectionError("that server belongs to no cluster yet")
        own_address = await self._links.announcer.own_address_seen_by(hello_reply.server, address)
        if hello_reply.leader is not None:  # otherwise the addresses that it stores may be outdated
            cluster.learn(hello_reply.members)
        for known, name in (cluster.names | {address: hello_reply.server}).items():
            self._links.look_for(name, known)
        async with self._add_member_lock:
            if not self._has_been_member:
                await self._add_itself(seed, format_address(own_address))
                self._has_been_member = True

    async def _add_itself(self, seed: str, address: str) -> None:
        name = self._server.name
        async with connect(seed, tls=self._links.tls) as client:
            members = (await client.status()).members
            if name in members.everyone:
                return  # it has lost its disk, and the leader sends it the data again
            for owner in (owner for owner, stored in members.addresses if stored == address):
                raise ConfigError(
                    f"{address} is the address of the member {owner}. To take its place, start "
                    f"this server with the name {owner} and a new directory"
                )
            await client.add_member(name, address)
        text = "%(server)s has joined the cluster at %(address)s, and votes when it has caught up"
        log_event(INFO, "joined", text, server=name, address=seed)
