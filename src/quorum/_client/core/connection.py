"""A client's end of one connection, as bytes in and bytes out: TLS, frames and the handshake.

The connection itself decides whether its server has gone silent. It counts calls of `check` instead
of seconds, so a process that was suspended does not give up on the server before reading the data
that arrived meanwhile.
"""

from __future__ import annotations

import ssl
from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from attrs import frozen

from quorum._calls import protocol
from quorum._client.core.cluster import KnownCluster
from quorum._core.messages import Members, NodeId
from quorum.errors import ProposalError, ProtocolError
from quorum.net._framing import BODY_BYTES_MAX, KEEPALIVE, MAGIC, PREFIX, RECEIVING, FrameReader
from quorum.net._tls import BaseTls, check_server_name
from quorumkit._behaviours import OLDEST_LIBRARY_VERSION
from quorumkit._library_status import UNKNOWN_RELEASE
from quorumkit._net.addresses import Address, format_address, parse_address
from quorumkit._net.streams import Encryption
from quorumkit._net.versions import Versions
from quorumkit._tls.certificates import NO_REPLY, SECRET_HINT, WRONG_SECRET_MESSAGE, uses_secret

if TYPE_CHECKING:
    from quorum._client.core.requests import ClientRequest

CHECK_SECONDS: Final = 0.5
"""Seconds between two calls of `ClientConnection.check`."""

KEEPALIVE_CHECKS: Final = 4
"""Checks without any output after which a keepalive is sent, if `hello` is still unanswered."""

HELLO_CHECKS: Final = 4
"""Checks after which `hello` is repeated, to follow the members and the leader."""

SUSPECT_CHECKS: Final = 2
"""Checks without a reply to `hello` after which the client looks for a better server."""

SILENT_CHECKS_MAX: Final = 6
"""Checks without any data after which the connection counts as broken."""

_HELLO: Final = protocol.pack(0, "hello", *protocol.VERSIONS)


@frozen
class HelloReply:
    """A server's reply to `hello`."""

    members: Members
    server: NodeId
    leader: NodeId | None
    has_capacity: bool
    """True if the server invites further clients to move to it."""
    release: str
    why_not_ready: str
    """For `quorum status`: the server's release in words, and `Readiness.why`."""
    unconnected: tuple[NodeId, ...] = ()
    """The voters that the server does not reach."""
    why_not_saved: str = ""
    """See `Statistics.why_not_saved`."""
    library_version: int = OLDEST_LIBRARY_VERSION
    supported_library_version: int = OLDEST_LIBRARY_VERSION
    """The library version that the server uses, and the newest that it supports."""
    library_release: str = UNKNOWN_RELEASE
    """The server's release of quorumkit."""

    @property
    def is_behind(self) -> bool:
        """True if the server has no leader, is catching up, has left, or has a stalled disk."""
        return self.leader is None

    def address_of(self, member: NodeId | None) -> Address | None:
        """Return the address that a member advertises, if it is known."""
        with suppress(ValueError):
            return parse_address(dict(self.members.addresses).get(member or "", ""))
        return None


class ClientConnection:
    """One connection to a server.

    A driver begins with the handshake: until there is a `hello_reply`, it sends `take_output()` and
    passes the server's data to `receive`. After that only the core uses this object.
    """

    def __init__(self, server: Address, cluster: KnownCluster, tls: BaseTls | None) -> None:
        self.server: Address = server
        self._cluster = cluster
        self.hello_reply: HelloReply | None = None
        self.requests: dict[int, ClientRequest] = {}
        """The requests that wait for a reply, by number."""
        self.is_full = False
        """Set by the driver while it holds bytes that it could not send yet."""
        self.has_backup = False
        """True once the server was asked to open a snapshot for this connection."""
        self.batches_answered = 0
        self.is_within_frame: bool = False
        """True if a message, or a TLS record, has arrived only in part."""
        self.received_at: float = 0.0
        """The time at which the core last got data from this connection."""
        self.refused_calls: Counter[str] = Counter()
        """The calls that the client has refused, which the next `hello` reports for the metrics."""
        self.has_failed = False
        """True once the server could not serve a request, or has fallen silent."""
        self.checks_since_retired = 0
        """The checks during which this connection was retired or probed."""
        self.probe_number: int | None = None
        """The number of the request that the server must answer before the client returns to it."""
        self._tls_refusal: ProtocolError | None = None
        self._tls = None if tls is None else Encryption(tls.client_context())
        self._server_name = cluster.names.get(server, server[0])
        self._reader = FrameReader(limit=BODY_BYTES_MAX)
        password = cluster.passwords.get(format_address(server), b"")
        self._plaintext_prefix = password + PREFIX + MAGIC
        self.unsent_frames: list[bytes] = [_HELLO]
        """The frames that wait for `take_output`."""
        self._has_received = False
        self._last_number = 0
        self._hello_number: int | None = 0
        """The number of the `hello` that has no reply yet."""
        self._held_replies: list[list[Any]] = []
        """The replies that wait for the next reply to `hello`; see `_must_hold`."""
        self._checks_since_output = self._checks_since_hello = 0
        self._checks_since_data = self._checks_since_progress = 0

    @property
    def awaits_reply(self) -> bool:
        """True if a request or a probe is unanswered."""
        return bool(self.requests) or self.probe_number is not None

    @property
    def addresses(self) -> list[Address]:
        """The address that the server advertises, if any, and the one that was dialed."""
        assert self.hello_reply is not None
        advertised = self.hello_reply.address_of(self.hello_reply.server)
        return [advertised, self.server] if advertised else [self.server]

    @property
    def is_silent(self) -> bool:
        """True if not even a keepalive has come for `SILENT_CHECKS_MAX` checks."""
        return self._checks_since_data > SILENT_CHECKS_MAX

    @property
    def suspect_reason(self) -> str:
        """Why another server would probably answer sooner; empty if there is no such reason."""
        unanswered_checks = min(self._checks_since_hello, self._checks_since_progress)
        if self._hello_number is not None and unanswered_checks >= SUSPECT_CHECKS:
            return "it has stopped answering"
        return "it is not up to date" if self.hello_reply and self.hello_reply.is_behind else ""

    @property
    def should_be_replaced(self) -> bool:
        """True if the client should look for a better server.

        A server that is behind is left even if no request waits, because it would keep answering
        stale reads with old data. A backup stays, because only this server has its snapshot open.
        """
        if self.hello_reply is not None and self.hello_reply.is_behind and not self.has_backup:
            return True
        return bool(self.suspect_reason) and not all(
            request.is_expensive for request in self.requests.values()
        )

    def send(self, *fields: object) -> int:
        """Queue a request and return its number; raise ValueError if it is too large."""
        self._last_number += 1
        self.unsent_frames.append(protocol.pack(self._last_number, *fields))
        return self._last_number

    @property
    def output_bytes(self) -> int:
        """The size of the frames that `take_output` would return."""
        return sum(map(len, self.unsent_frames))

    def take_output(self) -> bytes:
        """Return the bytes for the server."""
        self._checks_since_output = 0
        data, self._plaintext_prefix = self._plaintext_prefix, b""
        if self._tls is not None and not self._tls.is_established:
            return data + self._tls.encrypt(b"")
        frames = b"".join(self.unsent_frames)
        self.unsent_frames = []
        return data + (frames if self._tls is None else self._tls.encrypt(frames))

    def receive(self, data: bytes) -> list[list[Any]]:
        """Take bytes from the server, or none at the end of the stream, and return the replies.

        Raise `OSError`, or one of `choice.CONNECTION_ERRORS`, if the connection has become useless.
        """
        if self._tls_refusal is not None:
            raise self._tls_refusal
        if not data:
            if not self._has_received:
                raise ConnectionError(NO_REPLY)
            raise ConnectionError("it closed the connection" if self.hello_reply else REFUSED)
        self._has_received = True
        self._checks_since_data = 0
        plaintext = data if self._tls is None else self._decrypt(self._tls, data)
        bodies = self._reader.feed(plaintext)
        self.is_within_frame = bool(self._reader.buffered) or not plaintext
        if bodies or self._reader.buffered:  # a keepalive does not prove that the server hears us
            self._checks_since_progress = 0
        replies = []
        for body in bodies:
            if body != RECEIVING:
                reply = protocol.unpack(body)
                if reply[0] == self._hello_number:
                    self._handle_hello_reply(reply)
                    replies += self._held_replies
                    self._held_replies = []
                elif self._must_hold(reply):
                    self._held_replies.append(reply)
                    self._repeat_hello()
                else:
                    replies.append(reply)
        return replies

    def check(self) -> None:
        """Count the time, and queue a `hello` or a keepalive if one is due."""
        self._checks_since_output += 1
        self._checks_since_hello += 1
        self._checks_since_data += 1
        self._checks_since_progress += 1
        is_slow = self._checks_since_progress > 1 and any(
            not request.is_long_poll for request in self.requests.values()
        )
        if self._hello_number is None and (is_slow or self._checks_since_hello >= HELLO_CHECKS):
            self._repeat_hello()
        elif self._checks_since_output >= KEEPALIVE_CHECKS and not self.is_full:
            self.unsent_frames.append(KEEPALIVE)

    def _must_hold(self, reply: list[Any]) -> bool:
        """Return whether the client must ask for the cluster's ID before it takes this reply.

        A cluster gets its ID from its first leader, which may be elected after the handshake. A
        caller that got a result from a cluster without a known ID could not be told of a restore.
        """
        if self.hello_reply is None or self.hello_reply.members.cluster_id:
            return False
        is_result = len(reply) == 3 and reply[1] in (None, protocol.PART)
        keeps_order = bool(self._held_replies)
        return reply[0] in self.requests and (is_result or keeps_order)

    def _repeat_hello(self) -> None:
        if self._hello_number is None:
            refused = [self.refused_calls.pop(call, 0) for call in ("do", "read")]
            self._hello_number = self.send("hello", *protocol.VERSIONS, *refused)
            self._checks_since_hello = 0

    def _decrypt(self, tls: Encryption, data: bytes) -> bytes:
        was_established = tls.is_established
        try:
            data = tls.decrypt(data)
        except ssl.SSLCertVerificationError as error:
            reason = f"its TLS certificate is not accepted: {error.verify_message}"
            # Raised once the driver has sent the TLS alert, and the server has hung up. Without the
            # alert, the server could not tell a wrong secret from an abandoned dial.
            self._tls_refusal = ProtocolError(
                WRONG_SECRET_MESSAGE if uses_secret(tls.ssl_object) else reason
            )
            return b""
        except ssl.SSLError as error:
            raise ProtocolError(f"TLS has failed: {error.reason or error}") from error
        if tls.is_established and not was_established:
            check_server_name(tls.ssl_object, self._server_name)
        return data

    def _handle_hello_reply(self, reply: list[Any]) -> None:
        self._hello_number = None
        try:
            hello_reply = _parse_hello_reply(protocol.result_of(reply))
        except ProposalError:  # the server is overloaded
            if self.hello_reply is None:
                raise
        else:
            self._cluster.check(hello_reply.members)
            self.hello_reply = hello_reply


REFUSED: Final = (
    f"it refused this client: {SECRET_HINT}, or check the TLS settings, and see the server's log"
)
TOO_OLD: Final = "it runs quorumkit 0.10 or earlier: refused; upgrade it to 0.11 first"
"""Those releases offer our version of the protocol, but do not report their own version."""


def _parse_hello_reply(result: object) -> HelloReply:
    match result:
        case [int(oldest), int(newest), bytes(members), *rest]:
            protocol.negotiate_version(client=protocol.VERSIONS, server=Versions(oldest, newest))
        case _:
            raise ProtocolError("its handshake is invalid")
    match rest:
        case [
            str(server), str() | None as leader, bool(has_capacity), str(release), str(reason),
            list(unconnected), str(snapshot_error), *library_fields,
        ]:  # fmt: skip
            status: tuple[Any, ...] = release, reason, tuple(unconnected), snapshot_error
            status += _parse_library_fields(library_fields)
            return HelloReply(Members.from_bytes(members), server, leader, has_capacity, *status)
        case _:
            raise ProtocolError("its handshake is invalid")


def _parse_library_fields(fields: list[Any]) -> tuple[int, int, str]:
    """Return the last three fields of a `HelloReply`."""
    match fields:
        case [[int(used), int(supported)], str(release), *_]:
            return used, supported, release
        case [[], str(release), *_]:  # a raw state machine has no library version
            return OLDEST_LIBRARY_VERSION, OLDEST_LIBRARY_VERSION, release
        case _:
            raise ProtocolError(TOO_OLD)
