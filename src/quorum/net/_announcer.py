"""The announcements and probes used for address discovery; see `quorum.net._addresses`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from random import Random

import trio

from quorum._core.messages import ClusterId, Index, Members, NodeId, ServerId
from quorum.errors import ProtocolError
from quorum.net._addresses import OwnAddress, candidates
from quorum.net._connection import HANDSHAKE_TIMEOUT, Stream, read_bodies
from quorum.net._framing import FrameReader, frame
from quorum.net._peer import Peer, PeerProcess
from quorum.net.wire import Announcement
from quorumkit._net.addresses import Address, format_address, parse_address
from quorumkit._net.streams import raw_stream
from quorumkit._tasks.backoff import pauses

PROBE_PAUSE_MIN = 0.5
"""Seconds between the first two probes of a peer that does not answer at its best address."""
PROBE_PAUSE_MAX = 60.0
"""The limit to which that pause grows."""

FOREIGN_REPORTS_MAX = 16
"""Unread reports of members in another cluster. More are dropped, and repeated at the next dial."""


class Announcer:
    """The part of `TcpLinks` that makes this server known, and probes its peers."""

    def __init__(
        self,
        id: NodeId,
        given: Address | None,
        peers: Mapping[NodeId, Peer],
        *,
        dial: Callable[[Peer], None],
        open_probe: Callable[[NodeId, ServerId, Address], Awaitable[Stream]],
        random: Random,
    ) -> None:
        self.own: OwnAddress = OwnAddress(given)
        self.has_fixed_port = False
        self._id = id
        self._peers = peers
        self._random = random
        self._dial = dial
        self._open_probe = open_probe
        self._members = Members()
        self._members_index = 0
        self._has_probed_itself = False
        self._report_foreign, self._foreign_reports = trio.open_memory_channel[ClusterId](
            FOREIGN_REPORTS_MAX
        )

    @property
    def announcement(self) -> Announcement:
        """The addresses that this server sends in each handshake."""
        return Announcement(self.own.given, self.own.bind, self._members_index)

    def update_membership(self, members: Members, index: Index) -> None:
        """Note the server's current configuration, and its index."""
        self._members = members
        self._members_index = index
        server_ids = dict(members.server_ids)
        for name, peer in self._peers.items():
            peer.update_membership(server_ids.get(name, ""), index)

    def dial_members(self) -> None:
        """Dial each member that is not connected, because it may not know where this server is."""
        for name in self._members.everyone or self._peers:
            if (peer := self._peers.get(name)) and not peer.connections:
                peer.needs_dial = True
                self._dial(peer)

    def unconnected_voters(self) -> list[NodeId]:
        """Return the voters that `dial_members` does not reach; none if it is not in use."""
        voters = self._members.voters if self._members.addresses else ()
        return [name for name in voters if (peer := self._peers.get(name)) and not peer.connections]

    def note_foreign(self, name: NodeId, address: Address, cluster_id: ClusterId) -> None:
        """Report a dialed server of another cluster, if it has a configured name and address.

        An address from gossip does not count, because any server can claim a name there.
        """
        if peer := self._peers.get(name):
            is_stored = name in dict(self._members.addresses) and address == peer.address
            if is_stored or address == peer.given:
                with suppress(trio.WouldBlock):
                    self._report_foreign.send_nowait(cluster_id)

    async def probe_former_member(self, name: NodeId) -> None:
        """Keep dialing a former member for `note_foreign`, until it has joined again."""
        while name not in self._members.everyone and (address := self._peers[name].given):
            with suppress(OSError, trio.BrokenResourceError):
                await (await self._open_probe(name, "", address)).aclose()
            await trio.sleep(PROBE_PAUSE_MIN * max(1, len(self._members.everyone)))

    async def wait_foreign_member(self) -> ClusterId:
        """Return the next report of `note_foreign`."""
        return await self._foreign_reports.receive()

    def probe_members(self, nursery: trio.Nursery) -> None:
        """Start probing each member whose announced address differs from the stored one."""
        for name in self._members.everyone:
            peer = self._peers.get(name)
            if (
                peer
                and (process := peer.process)
                and process.probed_addresses != peer.candidates(process)
            ):
                process.probed_addresses = peer.candidates(process)
                if process.probed_addresses != [peer.address]:
                    nursery.start_soon(self._keep_probing, peer, process)

    def probe_itself(self, nursery: trio.Nursery, server_id: ServerId) -> None:
        """Probe the only member once, unless its port changes at each start."""
        if self.has_fixed_port and not self._has_probed_itself:
            self._has_probed_itself = True
            stored = self._stored_address()
            addresses = candidates(self.announcement, stored, observed_host="")
            if addresses != [stored]:
                nursery.start_soon(self._probe, self._id, server_id, addresses)

    def new_own_address(self) -> str | None:
        """Return this server's address (`host:port`) if the configuration has another one."""
        stored = self._stored_address()
        chosen = self.own.choose(stored)
        return format_address(chosen) if chosen and chosen != stored else None

    async def own_address_seen_by(self, name: NodeId, address: Address) -> Address:
        """Return the address at which a peer probably reaches this server, before it is a member.

        Raise `DialError` unless that peer accepts this server, as one of another cluster would not.
        """
        async with await self._open_probe(name, "", address) as stream:
            raw = raw_stream(stream)
            return candidates(self.announcement, None, observed_host=raw.socket.getsockname()[0])[0]

    def _stored_address(self) -> Address | None:
        with suppress(KeyError, ValueError):
            return parse_address(dict(self._members.addresses)[self._id])
        return None

    async def _keep_probing(self, peer: Peer, process: PeerProcess) -> None:
        """Probe until the peer answers at its best address, where a proxy may start late."""
        addresses = process.probed_addresses
        to_try = best = addresses[:1]  # one failure is no reason to give that address up
        for pause in pauses(PROBE_PAUSE_MIN, PROBE_PAUSE_MAX, self._random):
            is_current = (
                process in peer.processes.values() and process.probed_addresses is addresses
            )
            if not is_current or await self._probe(peer.name, process.server_id, to_try) in best:
                return
            to_try = addresses
            await trio.sleep(pause)

    async def _probe(
        self, name: NodeId, server_id: ServerId, addresses: Sequence[Address]
    ) -> Address | None:
        """Tell a server the first address at which it answers, and return that address."""
        for address in addresses:
            with suppress(OSError, trio.BrokenResourceError):
                async with await self._open_probe(name, server_id, address) as stream:
                    await stream.send_all(frame(format_address(address).encode()))
                return address
        return None

    async def answer_probe(self, stream: Stream, reader: FrameReader) -> None:
        """Note the address that a caller has dialed. It hangs up if it wanted another server."""
        with trio.move_on_after(HANDSHAKE_TIMEOUT), suppress(ProtocolError, OSError, ValueError):
            bodies = await read_bodies(stream, reader)
            self.own.confirm(parse_address(bodies[0].decode()))
