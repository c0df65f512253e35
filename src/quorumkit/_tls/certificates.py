"""TLS contexts from reloadable certificate files, and certificate expiry warnings."""

from __future__ import annotations

import logging
import os
import re
import ssl
import time
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache
from math import inf
from pathlib import Path
from typing import Any, Protocol, TypeAlias

import trio
from attrs import frozen

from quorumkit._durable_files import absolute_path
from quorumkit._error_codes import ErrorCode, with_code
from quorumkit._net.streams import Encryption, TlsStream
from quorumkit._tls.secret import SECRET_OPTIONS
from quorumkit._tls.tls_contexts import PrivateContext, SecretContext

FilePath: TypeAlias = str | os.PathLike[str]

HANDSHAKE_ROUNDS = 2
"""The number of exchanges in the in-memory handshake; TLS 1.3 needs one round trip."""
X509_INVALID_PURPOSE = 26
"""OpenSSL's verification code for a certificate that lacks an extended key usage."""
PEM_CERTIFICATE = re.compile(
    rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----(.*?)-----END", re.DOTALL
)
DER_LONG_FORM = 0x80
DER_SEQUENCE = 0x30
DER_UTC_TIME = 0x17
DER_EXTENSIONS = 0xA3
DER_DNS_NAME = 0x82
DER_URI = 0x86
ALTERNATIVE_NAMES_OID = b"\x55\x1d\x11"
FIRST_UTC_YEAR = "50"
"""Years with two digits are those from 1950 to 2049 (RFC 5280, 4.1.2.5.1)."""

DAY_SECONDS = 86_400.0
WARNING_SECONDS = 30 * DAY_SECONDS
"""The warnings begin this long before a certificate expires."""
POLL_SECONDS = 5.0
EXPIRY_METRIC = "certificate_expiry_seconds"
EXPIRY_HELP = "Seconds until a certificate expires; negative after that."

SECRETS_MAX = 8
"""The number of secrets whose contexts are cached, because building them takes about 15 ms."""

TLS_HANDSHAKE = b"\x16\x03"
"""The first bytes of TLS (RFC 8446, 5.1). No Hello frame is long enough to begin with them."""

WRONG_SECRET_MESSAGE = f"it has another secret: give both ends the same one ({SECRET_OPTIONS})"
SECRET_HINT = f"check that both ends have the same secret ({SECRET_OPTIONS})"
NO_REPLY = (
    "it closed the connection without a reply, as a proxy does while its server is down; if the "
    "server is running, see its log"
)


class Contexts(Protocol):
    """The source of TLS contexts: certificate files, or a secret."""

    def client_context(self) -> ssl.SSLContext:
        """Return the context for connections that this program makes."""

    def server_context(self) -> ssl.SSLContext:
        """Return the context for connections that this program accepts."""


def uses_secret(connection: TlsStream | ssl.SSLObject) -> bool:
    """Return whether the other end must hold the secret, which entitles it to any name and role."""
    return isinstance(_ssl_object(connection).context, SecretContext)


def _ssl_object(connection: TlsStream | ssl.SSLObject) -> ssl.SSLObject:
    return connection.encryption.ssl_object if isinstance(connection, TlsStream) else connection


def secret_contexts(secret: str) -> Contexts:
    """Return the contexts for a result of `read_secret`. All users in a process share them.

    They never need renewing: their certificates do not expire, and a rotation changes `secret`.
    """
    return _secret_contexts_of(os.getpid(), secret)


@lru_cache(maxsize=SECRETS_MAX)
def _secret_contexts_of(_process: int, secret: str) -> Contexts:
    """Build new contexts after a fork, at which another thread may have held OpenSSL's locks."""
    from quorumkit._tls.secret_keys import SecretCertificates  # noqa: PLC0415 - it needs an extra

    return SecretCertificates(secret)


@frozen
class Expiry:
    """The time at which the first of the certificates in a file expires."""

    file: FilePath
    time: datetime
    is_authority: bool


class Certificates:
    """A program's own certificate and its trusted certificate authority, for mutual TLS.

    Without a certificate authority, a server does not request client certificates.

    The PEM files are read on construction and reloaded before a handshake if they have changed, so
    a renewed certificate takes effect on the next connection, without a restart. If the new files
    do not match each other yet, or the certificate has expired, the old ones stay in use and
    `on_error` is called with the reason.

    Raises:
        OSError, ValueError: the files cannot be used.

    """

    def __init__(
        self,
        certificate: FilePath,
        key: FilePath,
        authority: FilePath | None,
        *,
        oldest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3,
        on_error: Callable[[Exception], object] = lambda _: None,
    ) -> None:
        self._certificate = absolute_path(certificate)
        self._key = absolute_path(key)
        self._authority = None if authority is None else absolute_path(authority)
        self.served_names: set[str] = set()
        """The names under which this program accepts connections, which a renewal must keep."""
        self._minimum_version = oldest
        self._on_error = on_error
        self._rejected_stats: object = None
        """The state of the files when they last could not be used."""
        self._retry_at = -inf
        """When to try those files again, because a certificate may only become valid later."""
        self._expiries: tuple[Expiry, ...] = ()
        self.reload()

    def client_context(self) -> ssl.SSLContext:
        """Return the SSL context for outgoing connections."""
        self._reload_if_changed()
        return self._client

    def server_context(self) -> ssl.SSLContext:
        """Return the SSL context for incoming connections."""
        self._reload_if_changed()
        return self._server

    def reload(self) -> None:
        """Reload the files now. On error, the previous certificates stay in use."""
        stats = self._file_stats()
        client = self._context(ssl.PROTOCOL_TLS_CLIENT)
        server = self._context(ssl.PROTOCOL_TLS_SERVER)
        server.num_tickets = 0  # sessions are not resumed
        expires, *_ = _expiry_times(self._certificate)
        if self._expiries and expires < min(datetime.now(UTC), self._expiries[0].time):
            raise ValueError(f"it expired at {expires:%Y-%m-%d %H:%M} UTC")
        self._accept(frozenset(_alternative_names(self._certificate)), client, server)
        self._expiries = tuple(
            Expiry(file, min(_expiry_times(file)), is_authority)
            for file, is_authority in ((self._certificate, False), (self._authority, True))
            if file is not None
        )
        self._client = client
        self._server = server
        self._loaded_stats = stats

    def _accept(
        self, names: frozenset[str], client: ssl.SSLContext, server: ssl.SSLContext
    ) -> None:
        """Let a subclass see a new certificate, and refuse it with `ValueError`."""

    def _verify_renewal(self, client: ssl.SSLContext, server: ssl.SSLContext) -> None:
        """Raise `ValueError` if a peer with our CA file would refuse the new certificate.

        Peers may trust other CAs than we do, so the old certificate must be better: it has not
        expired, and does not have the same flaw.
        """
        if self._expiries[0].time < datetime.now(UTC):
            return
        old_code, old_flaw = _handshake_error(self._client, self._server)
        if old_code == X509_INVALID_PURPOSE and not self.served_names:
            old_flaw = ""  # a client does not need serverAuth
        trusting_client = self._context(ssl.PROTOCOL_TLS_CLIENT)
        trusting_server = self._context(ssl.PROTOCOL_TLS_SERVER)
        trusting_client.verify_mode = trusting_server.verify_mode = ssl.CERT_NONE
        ends = {"clientAuth": (trusting_client, server)}
        if self.served_names:
            ends["serverAuth"] = client, trusting_server
        for usage, contexts in ends.items():
            _, flaw = _handshake_error(*contexts)
            if flaw and flaw != old_flaw:
                raise ValueError(f"peers would refuse it for {usage}: {flaw}")

    def expiries(self) -> tuple[Expiry, ...]:
        """Return when the current certificate and certificate authority expire."""
        self._reload_if_changed()
        return self._expiries

    def inspect_own(self) -> tuple[tuple[str, ...], datetime]:
        """Return the names in our own certificate (see `certificate_names`), and when it expires.

        This performs a handshake with ourselves, so it raises `ssl.SSLError` if peers would reject
        the certificate because it has expired or was signed by a different authority.
        """
        client = _handshake_in_memory(self._client, self._server)
        certificate: Any = client.getpeercert() or {}
        expires = datetime.fromtimestamp(ssl.cert_time_to_seconds(certificate["notAfter"]), UTC)
        return certificate_names(client), expires

    def _reload_if_changed(self) -> None:
        stats = self._file_stats()
        is_rejected = stats == self._rejected_stats
        if stats == self._loaded_stats or (is_rejected and time.monotonic() < self._retry_at):
            return
        try:
            self.reload()
        except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
            self._rejected_stats = stats
            self._retry_at = time.monotonic() + POLL_SECONDS
            if not is_rejected:
                self._on_error(error)

    def _file_stats(self) -> object:
        """Return a value that changes with the files."""
        files = filter(None, (self._certificate, self._key, self._authority))
        try:
            stats = [Path(file).stat() for file in files]
        except OSError:  # a file is being replaced
            return None
        return [(stat.st_ino, stat.st_size, stat.st_mtime_ns) for stat in stats]

    def _context(self, side: int) -> ssl.SSLContext:
        context = PrivateContext(side)
        context.minimum_version = self._minimum_version
        context.check_hostname = False  # callers check the names, which are not addresses
        # With a password, an encrypted key raises an error instead of prompting on the terminal.
        context.load_cert_chain(self._certificate, self._key, password="")
        if self._authority is not None:
            context.verify_mode = ssl.CERT_REQUIRED
            context.load_verify_locations(cafile=self._authority)
        return context


def _handshake_in_memory(
    client_context: ssl.SSLContext, server_context: ssl.SSLContext
) -> ssl.SSLObject:
    """Return the client's end after a handshake, or raise the `ssl.SSLError` of either end."""
    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    client = client_context.wrap_bio(to_client, to_server)
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    for _ in range(HANDSHAKE_ROUNDS):
        for end in (client, server):
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    return client


def _handshake_error(client: ssl.SSLContext, server: ssl.SSLContext) -> tuple[int, str]:
    """Return OpenSSL's verification code and the reason if a handshake fails, or else `(0, "")`."""
    try:
        _handshake_in_memory(client, server)
    except ssl.SSLCertVerificationError as error:
        return error.verify_code, error.verify_message
    except ssl.SSLError as error:
        return 0, str(error.reason)
    return 0, ""


@frozen
class CertificateWarning:
    """A certificate that expires soon, or has expired."""

    text: str
    remedy: str
    has_expired: bool


class CertificateExpiry:
    """Monitors the expiry of a server's or agent's certificates, for logs and metrics.

    Expiry does not close existing connections, so a cluster looks healthy until a member restarts
    and cannot reach its peers.
    """

    def __init__(self, name: str, wall_clock: Callable[[], float] = time.time) -> None:
        self._name = name
        self._wall_clock = wall_clock
        self._by_protocol: dict[str, Certificates] = {}

    def watch(self, protocol: str, certificates: Certificates) -> None:
        """Watch the certificates of a protocol, such as `RPC` or `HTTPS`."""
        self._by_protocol[protocol] = certificates

    def warnings(self) -> list[CertificateWarning]:
        """Return the current warnings, most urgent first."""
        now = self._wall_clock()
        found = []
        for protocol, expiry in sorted(self._expiries(), key=lambda pair: pair[1].time):
            seconds_left = expiry.time.timestamp() - now
            if seconds_left < WARNING_SECONDS:
                noun = "authority's certificate" if expiry.is_authority else "certificate"
                verb = "expires" if seconds_left > 0 else "expired"
                when = f"{expiry.time:%Y-%m-%d %H:%M} UTC"
                text = f"the {noun} for {protocol} of {self._name} {verb} at {when}"
                remedy = f"new connections fail from then on; renew {expiry.file}"
                found.append(CertificateWarning(text, remedy, has_expired=seconds_left <= 0))
        return found

    async def run(self, log: Callable[[int, str], object]) -> None:
        """Call `log` with each warning's level and message when it first applies, then daily."""
        logged: dict[CertificateWarning, float] = {}
        while True:
            now = trio.current_time()
            logged = {warning: logged.get(warning, -inf) for warning in self.warnings()}
            for warning, logged_at in logged.items():
                if now >= logged_at + DAY_SECONDS:
                    level = logging.ERROR if warning.has_expired else logging.WARNING
                    log(level, f"{warning.text}: {warning.remedy}")
                    logged[warning] = now
            await trio.sleep(POLL_SECONDS)

    def samples(self) -> Iterator[tuple[float, dict[str, str]]]:
        """Yield the value and the labels of `EXPIRY_METRIC` for each certificate."""
        for protocol, expiry in self._expiries():
            kind = "authority" if expiry.is_authority else "own"
            seconds_left = expiry.time.timestamp() - self._wall_clock()
            yield seconds_left, {"protocol": protocol, "certificate": kind}

    def _expiries(self) -> Iterator[tuple[str, Expiry]]:
        for protocol, certificates in self._by_protocol.items():
            for expiry in certificates.expiries():
                yield protocol, expiry


def _signed_parts(file: FilePath) -> Iterator[bytes]:
    """Yield the field `tbsCertificate` of each certificate in a file (RFC 5280, 4.1).

    The module `ssl` decodes only the certificates that it has accepted in a handshake.
    """
    for text in PEM_CERTIFICATE.findall(Path(file).read_bytes()):
        yield _first_content(_first_content(b64decode(text)))


def _alternative_names(file: FilePath) -> Iterator[str]:
    """Yield the `certificate_names` of the first certificate in a file (RFC 5280, 4.2.1.6)."""
    signed, *_ = _signed_parts(file)
    extensions = dict(_der_values(signed)).get(DER_EXTENSIONS, b"")
    for _tag, extension in _der_values(extensions and _first_content(extensions)):
        oid, *_, value = (content for _tag, content in _der_values(extension))
        if oid == ALTERNATIVE_NAMES_OID:
            names = _der_values(_first_content(value))
            yield from (name.decode() for tag, name in names if tag in (DER_DNS_NAME, DER_URI))


def _first_content(data: bytes) -> bytes:
    (_, content), *_ = _der_values(data)
    return content


def _expiry_times(file: FilePath) -> Iterator[datetime]:
    """Yield the field `notAfter` of each certificate in a file."""
    for signed in _signed_parts(file):
        _algorithm, _issuer, validity, *_ = (
            content for tag, content in _der_values(signed) if tag == DER_SEQUENCE
        )
        _, (tag, not_after) = _der_values(validity)
        digits = not_after.decode()
        if tag == DER_UTC_TIME:
            digits = ("19" if digits >= FIRST_UTC_YEAR else "20") + digits
        yield datetime.strptime(digits, "%Y%m%d%H%M%S%z")


def _der_values(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each value (X.690, 8.1); raise `ValueError` if cut off."""
    while data:
        (tag, size) = data[:2]
        start = 2
        if size >= DER_LONG_FORM:
            start += size - DER_LONG_FORM
            size = int.from_bytes(data[2:start])
        yield tag, data[start : start + size]
        data = data[start + size :]


def certificate_names(connection: TlsStream | ssl.SSLObject) -> tuple[str, ...]:
    """Return the subject alternative names (dNSName, URI) in the other end's certificate."""
    certificate: Any = _ssl_object(connection).getpeercert() or {}
    pairs = certificate.get("subjectAltName", ())
    return tuple(name for kind, name in pairs if kind in ("DNS", "URI"))


async def begins_with_tls(stream: trio.SocketStream) -> bool:
    """Return whether the next bytes start a TLS handshake, without consuming them."""
    first = await stream.socket.recv(len(TLS_HANDSHAKE), trio.socket.MSG_PEEK)
    return bool(first) and TLS_HANDSHAKE.startswith(first)


async def signal_refusal(raw: trio.SocketStream) -> None:
    """Send one byte before hanging up on a caller because only one end uses TLS.

    A proxy whose server is down hangs up without sending anything, so the caller can tell a refusal
    from an outage. One byte is too short to be parsed as a frame or a TLS record.
    """
    with suppress(trio.BrokenResourceError):
        await raw.send_all(b"\0")


async def start_tls(
    raw: trio.SocketStream,
    contexts: Contexts,
    failure: type[Exception],
    *,
    server_side: bool = False,
) -> TlsStream:
    """Return the encrypted stream after its handshake, or raise `failure` with the reason."""
    context = contexts.server_context() if server_side else contexts.client_context()
    stream = TlsStream(raw, Encryption(context, server_side=server_side))
    try:
        await stream.do_handshake()
    except trio.BrokenResourceError as error:
        cause = error.__cause__
        if not server_side and not stream.encryption.has_received:
            raise with_code(failure(NO_REPLY), ErrorCode.NO_REPLY) from error
        if server_side and not isinstance(cause, ssl.SSLError):
            raise  # the caller gave up, for example because another server was faster
        if not server_side:
            with suppress(trio.BrokenResourceError):
                await stream.send_all(b"")  # the alert, which sets a refusal apart from giving up
        if uses_secret(stream):
            # The end that detects a wrong secret hangs up, so the other end can only guess.
            is_certain = isinstance(cause, ssl.SSLCertVerificationError)
            guess = f"it broke the TLS handshake off; if this lasts, {SECRET_HINT}"
            raise failure(WRONG_SECRET_MESSAGE if is_certain else guess) from error
        if isinstance(cause, ssl.SSLCertVerificationError):
            reason = f"its certificate is not accepted: {cause.verify_message}"
        elif not isinstance(cause, ssl.SSLError):
            # Usually the other end is stopping. If it has no TLS, its own log says so.
            raise failure("it closed the connection; if it is running, see its log") from error
        else:
            reason = f"{cause.reason or cause}"
        raise failure(f"no TLS with the other end: {reason}") from error
    return stream
