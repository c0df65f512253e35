"""The TCP transport. Each server dials a peer when it has something to send.

Connections are bidirectional, so a server can respond to a peer whose address it does not know yet.
If two servers dial each other simultaneously, each sends on the connection that it saw last, and
falls back to the other if that one closes. Dead connections are detected and replaced
(`quorum.net._connection`). `quorum.net._addresses` explains how a server is found after it moves.

With a secret or `tls`, unauthenticated peers are rejected (see `quorum.net._tls`). Otherwise any
program that reaches the port and names the cluster is accepted, so protect the port.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from logging import DEBUG, ERROR, INFO, WARNING
from pathlib import Path
from random import Random
from time import monotonic
from typing import Any

import trio

from quorum._config import Config
from quorum._core.effects import Send
from quorum._core.messages import (
    ANONYMOUS,
    ClusterId,
    Identity,
    InstallSnapshot,
    NodeId,
    ServerId,
)
from quorum._log import log_event
from quorum.errors import ConfigError, ProtocolError, QuorumError, WrongCluster
from quorum.net import _snapshot_transfer as transfer
from quorum.net._announcer import Announcer
from quorum.net._client_port import ClientPort
from quorum.net._connection import (
    CHECK_SECONDS,
    HANDSHAKE_TIMEOUT,
    SILENT_CHECKS_MAX,
    Connection,
    Stream,
    accept_handshake,
    initiate_handshake,
)
from quorum.net._framing import CLIENT_MAGIC, FRAME_BYTES_MAX, MAGIC, FrameReader
from quorum.net._identities import OwnIdentity, Sender
from quorum.net._link import FindsCluster, Receiver
from quorum.net._peer import Peer, PeerProcess, frames_by_peer
from quorum.net._sockets import UNKNOWN_PROTOCOL
from quorum.net._tls import BaseTls, Tls, check_own_role, choose_tls, watch_certificates
from quorum.net.wire import Hello, Purpose, frame_bytes_max
from quorum.storage import StoredSnapshot
from quorumkit._dialer import Dialer, DialError, on_trio
from quorumkit._net.addresses import (
    WILDCARDS,
    Address,
    check_address,
    format_address,
    parse_address,
)
from quorumkit._net.handshakes import Handshakes
from quorumkit._net.listeners import open_tcp_listeners, peer_host
from quorumkit._net.shared_listener import ProtocolListener, SharedListener
from quorumkit._net.streams import TlsStream
from quorumkit._tasks.outage import Outage
from quorumkit._tls.certificates import CertificateExpiry, certificate_names, uses_secret

__all__ = ["MAGIC", "TcpLinks"]

CONNECTIONS_MAX = 128
"""The maximum number of established inbound peer connections; further ones are closed."""

PARTIAL_SECONDS_MAX = 600.0
"""Seconds for which the beginning of an interrupted snapshot is kept."""

REFUSED_BACKOFF_MAX = 0.25
"""The longest pause between attempts while a peer's port is closed. Such attempts are cheap, and a
peer that returns with an empty disk must hear from its cluster before it bootstraps another one."""

STABLE_SECONDS = 1.0
"""A connection that lasted this long was healthy. If it ends, the peer may have stopped."""

SEARCH_SECONDS = 10.0
"""How long an unreachable peer delays a bootstrap, for example while the network or the name
service starts.

A peer that is reached, but does not answer, delays it for ever.
"""

CRASH_PROBE_SECONDS = 0.005
"""Seconds between attempts to find out whether a peer's process has stopped."""

_NO_ADDRESS = "its address is not known yet; if this lasts, check the addresses of the members"
_NO_HELLO = f"it never said hello within {HANDSHAKE_TIMEOUT:g} s"


class TcpLinks(FindsCluster):
    """One server's TCP transport. Pass it to `open_server`.

    Args:
        name: the server's name.
        cluster: the cluster name. Servers from other clusters are rejected.
        bind: the host and port to listen on. Port 0 picks a free port (see `address`).
            Without this or a `listener`, the server opens no port.
        listener: used instead of `bind`. Its streams must still begin with `MAGIC`, so inspect
            their first bytes with `MSG_PEEK`.
        addresses: fallback addresses (`host:port`) for servers that have no stored address
            (`Members.addresses`) or do not respond at it. This server advertises its own entry.
        config: the server's `Config`.
        tls: enables mutual authentication and encryption. Use it on all servers or on none.
        secret, secret_file: used instead of `tls`; as for `serve`, with the same environment
            variables.
        bootstrap_wait: how many seconds a sole initial member with an empty disk waits to be
            contacted by its former cluster. None means two election timeouts plus half a second, or
            no wait on port 0 or without a port, where no other server can call.
        await_initial_voters: bootstrap from an empty disk only after all initial voters have
            responded. Otherwise a majority with empty disks can bootstrap while the last survivor
            of an existing cluster is down.
        random: the source of jitter for reconnection delays.

    Raises:
        ConfigError: an address or size limit is invalid, or the certificate lacks the server role.

    """

    def __init__(
        self,
        name: NodeId,
        cluster: str,
        *,
        bind: tuple[str, int] | None = None,
        listener: trio.abc.Listener[trio.SocketStream] | None = None,
        addresses: Mapping[NodeId, str] | None = None,
        config: Config = Config(),  # noqa: B008 - a frozen value
        tls: Tls | None = None,
        secret: str | None = None,
        secret_file: str | Path | None = None,
        bootstrap_wait: float | None = None,
        await_initial_voters: bool = False,
        random: Random | None = None,
    ) -> None:
        _check_port(bind, listener)
        _check_limits(config, bootstrap_wait)
        try:
            if bind is not None:
                check_address(*bind)
            given = {name: parse_address(text) for name, text in (addresses or {}).items()}
        except ValueError as error:
            raise ConfigError(f"TcpLinks of {name}: {error}") from error
        self.name = name
        self.cluster = cluster
        self.tls: BaseTls | None = choose_tls(tls, secret, secret_file)
        check_own_role(self.tls)
        self.clients: ClientPort = ClientPort(name, self.tls)
        self.certificate_expiry: CertificateExpiry | None = (
            watch_certificates(name, tls) if isinstance(tls, Tls) else None
        )
        self._bind = bind
        self._listener = listener
        self._handshakes = Handshakes()
        self._random = random or Random()
        self._heartbeat = config.heartbeat
        if bootstrap_wait is None:
            bootstrap_wait = _default_bootstrap_wait(config, bind) if bind or listener else 0.0
        self._bootstrap_wait = bootstrap_wait
        self._awaits_initial_voters = await_initial_voters
        self._peers: dict[NodeId, Peer] = {}
        self.announcer: Announcer = Announcer(
            name,
            given.pop(name, None),
            self._peers,
            dial=self._dial_if_needed,
            open_probe=self._open_probe,
            random=self._random,
        )
        for peer, address in given.items():
            self.look_for(peer, address)
        self._peers_ever_connected: set[NodeId] = set()
        """The peers that have been connected at least once."""
        self._logged_unknown_peers: set[NodeId] = set()
        """Names without an address that the log has mentioned."""
        self._receiver: Receiver | None = None
        self._nursery: trio.Nursery | None = None
        self._address: str | None = None
        self.accepts_cluster: Callable[[ClusterId], bool] = lambda _cluster_id: True
        """Decides whether to accept a peer whose cluster ID differs from this server's.

        Set it if your program learns the ID elsewhere, for example through gossip, while the log is
        still empty.
        """
        self._own_identity = OwnIdentity(ANONYMOUS)
        self._connection_limiter = trio.CapacityLimiter(CONNECTIONS_MAX)
        self._refusals = Outage()
        self._snapshot_stream: Stream | None = None
        self._resume_cache = transfer.ResumeCache()

    @property
    def address(self) -> str:
        """The listening address (`host:port`) of a running server; only with `bind`."""
        if self._address is None:
            raise RuntimeError("the address is known while the server runs, and with `bind` only")
        return self._address

    @property
    def peer_addresses(self) -> dict[NodeId, str]:
        """The known addresses (`host:port`) of other servers."""
        peers = self._peers.items()
        return {name: format_address(peer.addresses[0]) for name, peer in peers if peer.addresses}

    def learn(self, peer: NodeId, address: str) -> None:
        """See `Link.learn`. `0.0.0.0` and `::` do not replace a known host."""
        known = self._peer(peer)
        try:
            host, port = parse_address(address)
            if host in WILDCARDS and known.addresses and known.addresses[0][1] == port:
                return
            known.move_to((host, port))
        except ValueError as error:
            # The address comes from the log, so an invalid one must not stop the server.
            known.address = None
            self._log_unreachable(known, f"its address is invalid: {error}")

    def look_for(self, peer: NodeId, address: Address) -> None:
        """Add a fallback address, as if it had been passed in the constructor's `addresses`."""
        if peer != self.name:
            self._peer(peer).given = address

    def _peer(self, name: NodeId) -> Peer:
        if name not in self._peers:
            self._peers[name] = self._new_peer(name)
        return self._peers[name]

    def _new_peer(self, name: NodeId) -> Peer:
        dialer = Dialer((), seconds=HANDSHAKE_TIMEOUT, faults=(QuorumError,), random=self._random)
        return Peer(name, dialer)

    async def run(
        self,
        receiver: Receiver,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """See `Link.run`."""
        self._receiver = receiver
        self._own_identity = OwnIdentity(receiver.identity)
        listeners = await self._open_listeners()
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                nursery.start_soon(self._check_connections)
                if listeners:
                    self._start_accepting(listeners, nursery)
                task_status.started()
        finally:
            self._nursery = self._receiver = self._address = None
            self._resume_cache.clear()
            for peer in self._peers.values():
                peer.is_dialing = False

    def send(self, sends: Sequence[Send]) -> None:
        """See `Link.send`."""
        if (
            self._receiver is not None
            and self._receiver.identity is not self._own_identity.identity
        ):
            self._own_identity.announce(self._hello(), self._peers.values())
        for name, frames in frames_by_peer(sends):
            peer = self._peers.get(name)
            if peer is None:
                self._log_unknown(name)
            elif not peer.send(frames):
                self._dial_if_needed(peer)

    async def send_snapshot(
        self, to: NodeId, message: InstallSnapshot, snapshot: StoredSnapshot
    ) -> None:
        """See `Link.send_snapshot`."""
        peer = self._peers.get(to) or self._new_peer(to)
        addresses = peer.addresses
        server_id = ""
        if process := peer.process:  # it cannot store a new address before it has the snapshot
            addresses = addresses + peer.candidates(process)
            server_id = process.server_id
        stream, _, reader = await self._connect(peer, Purpose.SNAPSHOT, addresses, server_id)
        try:
            peer.ack_scope = wait = trio.CancelScope()
            await transfer.send(stream, reader, message, snapshot, ack_scope=wait)
        except trio.BrokenResourceError as error:
            raise ConnectionError("the connection broke") from error
        finally:
            await trio.aclose_forcefully(stream)

    # Before a bootstrap.

    async def find_cluster(
        self, initial_voters: Sequence[NodeId]
    ) -> tuple[NodeId, ClusterId] | None:
        """Look for an existing cluster: wait for unknown peers to dial in, and ask known ones.

        With `await_initial_voters`, each initial voter is retried until it responds, even if its
        address is not known yet; otherwise it is asked once. Any other peer is considered down
        immediately only if its port is closed. See `FindsCluster` and `SEARCH_SECONDS`.
        """
        found: tuple[NodeId, ClusterId] | None = None

        async def ask(name: NodeId) -> None:
            nonlocal found
            if cluster_id := await self._fetch_cluster_id(
                name, is_initial_voter=name in initial_voters
            ):
                found = name, cluster_id
                nursery.cancel_scope.cancel()

        await trio.sleep(self._bootstrap_wait if len(initial_voters) == 1 else 0)
        async with trio.open_nursery() as nursery:
            awaited = initial_voters if self._awaits_initial_voters else ()
            for name in sorted({*self.peer_addresses, *awaited} - {self.name}):
                nursery.start_soon(ask, name)
        return found

    async def _fetch_cluster_id(self, name: NodeId, *, is_initial_voter: bool) -> ClusterId:
        """Return the cluster ID in a peer's handshake; empty if it has none, or does not run."""
        deadline = trio.current_time() + SEARCH_SECONDS
        while not self._hello().identity.cluster_id:
            peer = self._peer(name)
            started_at = trio.current_time()
            try:
                stream, hello, _ = await self._connect(peer, Purpose.MESSAGES, peer.addresses)
            except DialError as error:
                now = trio.current_time()
                # The peer, or the name service, has not answered at all.
                has_timed_out = now >= started_at + HANDSHAKE_TIMEOUT
                may_be_alive = has_timed_out or (now < deadline and not error.refused)
                if not (self._awaits_initial_voters if is_initial_voter else may_be_alive):
                    break
                reason = "it may belong to a living cluster, so this server does not bootstrap yet"
                self._log_unreachable(peer, f"{error}; {reason}")
                await trio.sleep(REFUSED_BACKOFF_MAX)
            else:
                await trio.aclose_forcefully(stream)
                return hello.identity.cluster_id
        return ""

    # Accepting.

    async def _open_listeners(self) -> list[Any]:
        if self._bind is None:
            return [] if self._listener is None else [self._listener]
        host, port = self._bind
        try:
            listeners = await open_tcp_listeners(self._bind)
        except OSError as error:
            reason = f"cannot listen on {host}:{port}: {error.strerror}"
            raise OSError(error.errno, reason) from error
        port = listeners[0].socket.getsockname()[1]
        self._address = format_address((host, port))
        self.announcer.own.bind = host, port
        self.announcer.has_fixed_port = self._bind[1] != 0
        return listeners

    def _start_accepting(self, listeners: list[Any], nursery: trio.Nursery) -> None:
        """Give servers and clients a queue each, so that a server never waits behind clients."""
        if isinstance(self._listener, ProtocolListener):  # a registry's port has both already
            shared = self._listener.shared
        else:
            shared = SharedListener(
                listeners,
                (MAGIC, CLIENT_MAGIC),
                on_refused=self._log_refused,
                on_accept_failed=self._log_accept_failed,
            )
            nursery.start_soon(shared.run)
        for magic, serve in ((MAGIC, self._serve), (CLIENT_MAGIC, self.clients.serve_stream)):
            protocol = shared.protocol(magic)
            protocol.ready.set()
            nursery.start_soon(trio.serve_listeners, serve, [protocol])

    def _log_refused(self, host: str, first_bytes: bytes) -> None:
        self._log_closed(None, host, UNKNOWN_PROTOCOL if first_bytes else _NO_HELLO)

    def _log_accept_failed(self, error: OSError) -> None:
        text = "%(server)s cannot accept connections: %(error)s"
        log_event(ERROR, "accept_failed", text, server=self.name, error=str(error))

    async def _serve(self, raw: trio.SocketStream) -> None:
        """Serve another server's connection until it ends. Never raises."""
        caller = None
        host = peer_host(raw, "an unknown address")
        try:
            with self._handshakes.limited(host, HANDSHAKE_TIMEOUT):
                stream, hello, reader = await self._accept_handshake(raw)
            caller = hello.sender
            if not self._connection_limiter.available_tokens:
                self._log_closed(caller, host, f"this server has {CONNECTIONS_MAX} connections")
                return
            async with self._connection_limiter:
                await self._serve_peer(stream, reader, hello)
        except trio.TooSlowError:
            self._log_closed(caller, host, _NO_HELLO)
        except (QuorumError, OSError, trio.BrokenResourceError) as error:
            if caller or isinstance(error, QuorumError):  # else its dial was merely abandoned
                self._log_closed(caller, host, str(error) or "it closed the connection")
        finally:
            await trio.aclose_forcefully(raw)

    async def _serve_peer(self, stream: Stream, reader: FrameReader, hello: Hello) -> None:
        if hello.purpose is Purpose.PROBE:
            await self.announcer.answer_probe(stream, reader)
            return
        if hello.identity.server_id and hello == self._hello(hello.purpose):
            return  # this server has called itself, at an address that a peer had before
        if hello.sender == self.name:
            raise ProtocolError("it has our own name: give each server a unique name")
        if hello.purpose is Purpose.SNAPSHOT:
            await self._receive_snapshot(stream, reader, hello)
        else:
            peer = self._peer(hello.sender)
            peer.check_caller(hello.identity)
            await self._exchange_messages(stream, reader, peer, hello)

    def _log_closed(self, caller: NodeId | None, host: str, reason: str) -> None:
        """Rate-limit warnings about unknown peers, because a refused server keeps reconnecting."""
        level = WARNING if caller or self._refusals.failed(reason, trio.current_time()) else DEBUG
        peer = caller or f"an unknown peer at {host}"
        text = "%(server)s closes the connection from %(peer)s: %(error)s"
        log_event(level, "connection_closed", text, server=self.name, peer=peer, error=reason)

    async def _accept_handshake(self, raw: trio.SocketStream) -> tuple[Stream, Hello, FrameReader]:
        ours = self._hello()
        if self.tls is None:
            return raw, *await accept_handshake(raw, ours, limit=FRAME_BYTES_MAX)
        stream = await self.tls.accept(raw)
        if uses_secret(stream):
            return stream, *await accept_handshake(stream, ours, limit=FRAME_BYTES_MAX)
        check = partial(self._check_certificate, stream)
        return stream, *await accept_handshake(stream, ours, limit=FRAME_BYTES_MAX, check=check)

    def _check_certificate(self, stream: TlsStream, hello: Hello) -> None:
        """Check a caller's certificate. It need not be a known member, as our log may be behind."""
        sender = hello.sender
        names = certificate_names(stream)
        if sender not in names:
            raise ProtocolError(
                f"it calls itself {sender}, its certificate is for {', '.join(names) or 'nobody'}"
            )

    def _hello(self, purpose: Purpose = Purpose.MESSAGES) -> Hello:
        assert self._receiver is not None, "the server runs"
        identity = self._receiver.identity
        announcement = self.announcer.announcement
        return Hello(self.cluster, self.name, purpose, identity, announcement=announcement)

    def _check_cluster(self, name: NodeId, theirs: Identity) -> None:
        assert self._receiver is not None, "the server runs"
        ours = self._receiver.identity
        is_ours = theirs.cluster_id in ("", ours.cluster_id, ours.proposed_id)
        if not is_ours and not self.accepts_cluster(theirs.cluster_id):
            raise WrongCluster(
                f"{name} belongs to the cluster with ID {theirs.cluster_id}, and this server to "
                f"another one: refused"
            )

    async def _receive_snapshot(self, stream: Stream, reader: FrameReader, hello: Hello) -> None:
        """Take over from the previous transfer, whose connection may have broken unnoticed."""
        assert self._receiver is not None
        assert self._nursery is not None
        self._check_cluster(hello.sender, hello.identity)
        previous, self._snapshot_stream = self._snapshot_stream, stream
        if previous is not None:
            await trio.aclose_forcefully(previous)
        receive = partial(transfer.receive, stream, reader, hello.sender, identity=hello.identity)
        try:
            with suppress(trio.ClosedResourceError):  # the next transfer has taken over
                async with self._resume_cache.lock:
                    await receive(self._receiver, self._resume_cache)
        finally:
            if self._resume_cache.partial is not None:
                self._nursery.start_soon(self._expire_partial_snapshot, stream)

    async def _expire_partial_snapshot(self, stream: Stream) -> None:
        """Discard a partial snapshot, unless another transfer begins in time."""
        await trio.sleep(PARTIAL_SECONDS_MAX)
        if self._snapshot_stream is stream:
            self._resume_cache.clear()

    async def _exchange_messages(
        self, stream: Stream, reader: FrameReader, peer: Peer, hello: Hello
    ) -> None:
        """Exchange messages until the connection ends."""
        assert self._receiver is not None
        assert self._nursery is not None
        identity = hello.identity
        announcement = hello.announcement
        self._check_cluster(peer.name, identity)
        receiver = self._receiver
        name = peer.name
        started_at = trio.current_time()
        connection = Connection(
            stream,
            reader,
            self._nursery,
            chunk_received=lambda: receiver.chunk_received(name, identity.server_id),
            chunk_ack_seconds=self._heartbeat,
        )
        sender = Sender(name, identity, self._hello)
        if self._own_identity.frames:
            connection.send(self._own_identity.frames)
        host = peer_host(stream, default="") if announcement.bind else ""
        peer.opened(connection, PeerProcess(identity.server_id, announcement, host))
        self._log_connected(peer, has_cluster=bool(receiver.identity.cluster_id))
        try:
            with connection.scope:
                while bodies := await connection.receive():
                    receiver.received(sender.decode(bodies))
            if connection.scope.cancelled_caught:
                if peer.ack_scope is not None:
                    peer.ack_scope.cancel()
                seconds = CHECK_SECONDS * SILENT_CHECKS_MAX
                raise ConnectionError(f"no data has come for {seconds:g} s")
        finally:
            peer.closed(connection, was_stable=trio.current_time() - started_at > STABLE_SECONDS)
            if peer.crash_probes_left:
                self._dial_if_needed(peer)
            if not peer.addresses and not peer.connections:
                self._peers.pop(name, None)

    def _log_connected(self, peer: Peer, *, has_cluster: bool) -> None:
        """Log a new connection, but only once per peer until this server has joined a cluster.

        If it listens at another member's address, the cluster keeps dialing it and hanging up.
        Those lines would bury the warning that explains why it cannot join.
        """
        text = "%(server)s is connected to %(peer)s"
        if peer.outage.ended():
            log_event(WARNING, "reconnected", f"{text} again", server=self.name, peer=peer.name)
        else:
            level = INFO if has_cluster or peer.name not in self._peers_ever_connected else DEBUG
            log_event(level, "connected", text, server=self.name, peer=peer.name)
        if len(self._peers_ever_connected) < CONNECTIONS_MAX:
            self._peers_ever_connected.add(peer.name)

    async def _check_connections(self) -> None:
        """Keep connections alive, and end those that carry no data any more."""
        while True:
            await trio.sleep(CHECK_SECONDS)
            for peer in self._peers.values():
                for connection in peer.connections:
                    connection.check()

    # Dialing.

    def _dial_if_needed(self, peer: Peer) -> None:
        if self._nursery is not None and not peer.is_dialing and peer.addresses:
            peer.is_dialing = True
            self._nursery.start_soon(self._dial, peer)

    async def _dial(self, peer: Peer) -> None:
        """Connect to a peer whenever a connection is needed, and use that connection.

        One is needed to send queued frames, to announce this server's address, or to check whether
        the peer's process has stopped. That check must not wait for an outdated address.
        """
        while not peer.connections and (peer.outbox or peer.crash_probes_left or peer.needs_dial):
            with trio.CancelScope() as peer.dial_scope:
                await self._dial_once(peer)
        peer.is_dialing = False

    async def _dial_once(self, peer: Peer) -> None:
        """Try to connect, use the connection until it ends, and pause before the next attempt."""
        is_refused = peer.needs_dial = False
        addresses = peer.addresses[:1] if peer.crash_probes_left else peer.addresses
        try:
            stream, hello, reader = await self._connect(peer, Purpose.MESSAGES, addresses)
            async with stream:
                await self._exchange_messages(stream, reader, peer, hello)
        except (OSError, QuorumError) as error:
            if not peer.connections:  # the peer may have called meanwhile
                self._log_unreachable(peer, str(error))
            is_refused = isinstance(error, DialError) and error.refused
        if peer.crash_probes_left and is_refused:
            assert self._receiver is not None
            self._receiver.stopped(peer.name)
            peer.crash_probes_left = 0
        peer.clear_outbox()  # the queued frames would be outdated by the next attempt
        if peer.crash_probes_left:
            peer.crash_probes_left -= 1
            await trio.sleep(CRASH_PROBE_SECONDS)
        else:
            pause = peer.dialer.pause()
            await trio.sleep(min(pause, REFUSED_BACKOFF_MAX) if is_refused else pause)

    def _log_unreachable(self, peer: Peer, error: str) -> None:
        """Log why a peer cannot be reached, unless the log has said so lately."""
        if peer.outage.failed(error, monotonic()):
            text = "%(server)s cannot reach %(peer)s: %(error)s"
            log_event(WARNING, "unreachable", text, server=self.name, peer=peer.name, error=error)

    def _log_unknown(self, name: NodeId) -> None:
        """Log once that a server has neither a connection nor a known address."""
        if (
            name not in self._logged_unknown_peers
            and len(self._logged_unknown_peers) < CONNECTIONS_MAX
        ):
            self._logged_unknown_peers.add(name)
            self._log_unreachable(self._new_peer(name), _NO_ADDRESS)

    async def _open_probe(self, name: NodeId, server_id: ServerId, address: Address) -> Stream:
        peer = self._new_peer(name)  # a dialer of its own does not disturb other attempts
        stream, _, _ = await self._connect(peer, Purpose.PROBE, [address], server_id)
        return stream

    async def _connect(
        self, peer: Peer, purpose: Purpose, addresses: Sequence[Address], server_id: ServerId = ""
    ) -> tuple[Stream, Hello, FrameReader]:
        """Return a connection after its handshake, or raise `DialError`.

        The first address is tried first. With `server_id`, only that data directory is accepted.
        """
        if not addresses or self._nursery is None:
            raise DialError(f"the address of {peer.name} is not known")
        peer.dialer.update(addresses)
        peer.dialer.prefer(addresses[0])
        handshake = partial(self._initiate_handshake, peer.name, server_id, purpose)
        return await on_trio.dial(peer.dialer, handshake, self._nursery)

    async def _initiate_handshake(
        self,
        name: NodeId,
        server_id: ServerId,
        purpose: Purpose,
        raw: trio.SocketStream,
        address: Address,
    ) -> tuple[Stream, Hello, FrameReader]:
        """Exchange handshakes; the other end must be the server that the address was given for."""
        ours = self._hello(purpose)

        def on_hello(hello: Hello) -> None:
            if hello.sender == name and hello.identity.cluster_id != ours.identity.cluster_id:
                self.announcer.note_foreign(name, address, hello.identity.cluster_id)

        stream, magic = (raw, MAGIC) if self.tls is None else (await self.tls.dial(raw, name), b"")
        hello, reader = await initiate_handshake(
            stream, ours, limit=FRAME_BYTES_MAX, magic=magic, on_hello=on_hello
        )
        if hello.sender != name:
            raise ProtocolError(f"{hello.sender} is there, not {name}: correct the address")
        if server_id not in ("", hello.identity.server_id):
            raise ProtocolError(f"a server {name} with another data directory is there: stop it")
        return stream, hello, reader


def _default_bootstrap_wait(config: Config, bind: tuple[str, int] | None) -> float:
    has_new_port = bind is not None and bind[1] == 0
    return 0.0 if has_new_port else 2 * (config.election_timeout + REFUSED_BACKOFF_MAX)


def _check_port(bind: object, listener: object) -> None:
    if bind is not None and listener is not None:
        raise ConfigError("TcpLinks takes either `bind` or a `listener`, not both")
    if isinstance(bind, str):
        raise ConfigError(f"bind={bind!r} must be a host and a port: ('10.0.0.1', 7000)")


def _check_limits(config: Config, bootstrap_wait: float | None) -> None:
    if bootstrap_wait is not None and not bootstrap_wait >= 0:
        raise ConfigError(f"bootstrap_wait is {bootstrap_wait} s, must not be negative")
    if frame_bytes_max(config) == FRAME_BYTES_MAX:
        raise ConfigError(
            f"command_bytes_max must leave room within a frame of {FRAME_BYTES_MAX} bytes"
        )
