"""Tests of quorum.net._tls: which peers are accepted, and what both ends log."""

from __future__ import annotations

import datetime as dt
import re
import ssl
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
import trio
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from quorum import ConfigError, Tls
from quorum._core.effects import Send
from quorum._core.messages import InstallSnapshot, SnapshotMark, TimeoutNow
from quorum.errors import ProtocolError
from quorum.lowlevel import TcpLinks
from quorum.net import _tcp as links
from quorum.net._connection import initiate_handshake
from quorum.net._framing import MAGIC, frame
from quorum.net.wire import Hello, encode_hello
from quorum.storage._memory_storage import MemorySnapshot
from quorumkit._net import streams
from tests.quorum.net.helpers import call, open_links, wait_until

LIMIT = 1 << 20
ROLE = "server.dc1.catalog"
NOW = dt.datetime.now(dt.UTC)
DAY = dt.timedelta(days=1)


class Issuer:
    """Gives certificates out, as files."""

    def __init__(self, directory):
        self._directory = directory
        self._count = 0
        self.ours, self.foreign = trustme.CA(), trustme.CA()

    def write(self, content):
        self._count += 1
        path = self._directory / f"{self._count}.pem"
        path.write_bytes(content)
        return path

    def issue(self, *names, **options):
        """Issue a server's certificate."""
        return self.issue_client(*names, ROLE, **options)

    def issue_client(self, *names, authority=None, until=NOW + DAY):
        signer = authority or self.ours
        issued = signer.issue_cert(*names, not_after=until)
        chain = b"".join(blob.bytes() for blob in issued.cert_chain_pems)
        return self._tls(chain, issued.private_key_pem.bytes())

    def issue_uri(self, uri):
        """Issue a certificate whose name is a URI."""
        signer = serialization.load_pem_private_key(self.ours.private_key_pem.bytes(), None)
        assert isinstance(signer, ec.EllipticCurvePrivateKey)
        authority = x509.load_pem_x509_certificate(self.ours.cert_pem.bytes())
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = (
            x509.CertificateBuilder()
            .subject_name(x509.Name([]))
            .issuer_name(authority.subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(NOW - DAY)
            .not_valid_after(NOW + DAY)
            .add_extension(
                x509.SubjectAlternativeName(
                    [x509.UniformResourceIdentifier(uri), x509.DNSName(ROLE)]
                ),
                critical=True,
            )
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()),
                critical=False,
            )
            .sign(signer, hashes.SHA256())
        )
        private = key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        return self._tls(certificate.public_bytes(serialization.Encoding.PEM), private)

    def _tls(self, chain, key):
        return Tls(
            ca=self.write(self.ours.cert_pem.bytes()), cert=self.write(chain), key=self.write(key)
        )


@pytest.fixture
def issuer(tmp_path):
    """Two authorities, one of them ours."""
    return Issuer(tmp_path)


async def refusal(nursery, tls_ann, tls_bob, caplog, *, bob_says="bob closes"):
    """Let ann dial bob; return what both ends logged. Nothing may arrive."""
    ann, _ = await open_links(nursery, "ann", tls=tls_ann)
    bob, mailbox = await open_links(nursery, "bob", tls=tls_bob)
    ann.learn("bob", bob.address)
    began = trio.current_time()
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: "ann cannot reach bob" in caplog.text and bob_says in caplog.text)
    assert trio.current_time() - began < 3, "nobody waited for a timeout"
    assert [] == mailbox.events
    assert [] == [peer for peer in bob._peers.values() if peer.connections]
    return caplog.text


async def test_servers_with_matching_certificates_communicate(nursery, issuer):
    """Messages flow in order in both directions, and a snapshot uses another connection."""
    ann, answers = await open_links(nursery, "ann", tls=issuer.issue("ann"))
    bob, mailbox = await open_links(nursery, "bob", tls=issuer.issue("bob", "bob.example.org"))
    ann.learn("bob", bob.address)
    ann.send([Send("bob", TimeoutNow(number)) for number in range(50)])
    await wait_until(lambda: len(mailbox.events) == 50)
    for number in range(50):
        bob.send([Send("ann", TimeoutNow(number))])
    await wait_until(lambda: len(answers.events) == 50)
    for events in (mailbox.events, answers.events):
        assert [TimeoutNow(number) for number in range(50)] == [event.message for event in events]
    message, snapshot = InstallSnapshot(1, 1, SnapshotMark(7, 1)), Random(1).randbytes(3 << 20)
    await ann.send_snapshot("bob", message, MemorySnapshot(snapshot))
    assert [("ann", message, snapshot)] == mailbox.snapshots


async def test_only_the_magic_bytes_are_sent_in_plain_text(nursery, issuer):
    """A man in the middle sees neither names nor messages."""
    ann, _ = await open_links(nursery, "ann", tls=issuer.issue("ann"))
    bob, mailbox = await open_links(nursery, "bob", tls=issuer.issue("bob"))
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    seen = bytearray()

    async def copy(source, target):
        async for data in source:
            seen.extend(data)
            await target.send_all(data)

    async def listen_in():
        async with (
            listener,
            await listener.accept() as caller,
            await call(bob) as callee,
            trio.open_nursery() as both,
        ):
            both.start_soon(copy, caller, callee)
            both.start_soon(copy, callee, caller)

    nursery.start_soon(listen_in)
    ann.learn("bob", f"127.0.0.1:{listener.socket.getsockname()[1]}")
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: mailbox.events)
    assert seen.startswith(MAGIC)
    assert frame(encode_hello(Hello("test", "ann"))) not in seen
    assert b"ann" not in seen


async def test_a_name_may_be_a_uri(nursery, issuer):
    """This allows server names that are not valid host names."""
    ann, _ = await open_links(nursery, "ann", tls=issuer.issue("ann"))
    name = "urn:quorum:bob_1"
    bob, mailbox = await open_links(nursery, name, tls=issuer.issue_uri(name))
    ann.learn(name, bob.address)
    ann.send([Send(name, TimeoutNow(1))])
    await wait_until(lambda: mailbox.events)


async def test_a_caller_of_a_foreign_ca_is_refused(nursery, issuer, caplog):
    """Both logs say why."""
    foreign = issuer.issue("ann", authority=issuer.foreign)
    text = await refusal(nursery, foreign, issuer.issue("bob"), caplog)
    assert "its certificate is not accepted" in text
    assert re.search(r"ann cannot reach bob: \S+ the connection was closed", text)


async def test_a_server_of_a_foreign_ca_is_refused(nursery, issuer, caplog):
    """The dialer checks as well."""
    impostor = issuer.issue("bob", authority=issuer.foreign)
    text = await refusal(nursery, issuer.issue("ann"), impostor, caplog)
    assert re.search(r"cannot reach bob: \S+ no TLS .*: its certificate is not accepted", text)


async def test_a_caller_with_the_wrong_certificate_name_is_refused(nursery, issuer, caplog):
    """The CA also signs client certificates, which must not pass as servers."""
    text = await refusal(nursery, issuer.issue("client.ann"), issuer.issue("bob"), caplog)
    assert "it calls itself ann, its certificate is for client.ann" in text
    assert "the other end's log may say why" in text


async def test_a_wildcard_matches_no_server_name(nursery, issuer, caplog):
    """A wildcard would let one server impersonate all others."""
    text = await refusal(nursery, issuer.issue("*.org"), issuer.issue("bob"), caplog)
    assert "it calls itself ann, its certificate is for *.org" in text


async def test_a_server_with_the_wrong_certificate_name_is_refused(nursery, issuer, caplog):
    """The dialer refuses before it sends any data, so the server sees an abandoned dial."""
    text = await refusal(nursery, issuer.issue("ann"), issuer.issue("cem"), caplog, bob_says="")
    assert re.search(
        r"cannot reach bob: \S+ the certificate there is for cem, .* not for bob", text
    )


@pytest.mark.parametrize("expired", ["ann", "bob"])
async def test_an_expired_certificate_is_refused(nursery, issuer, caplog, expired):
    """This holds for the caller's certificate and for the server's."""
    tls = {
        name: issuer.issue(name, until=NOW - DAY if name == expired else NOW + DAY)
        for name in ("ann", "bob")
    }
    text = await refusal(nursery, tls["ann"], tls["bob"], caplog)
    assert "certificate has expired" in text


async def test_plain_text_towards_tls_is_refused(nursery, issuer, caplog):
    """The server with TLS logs that the caller lacks it."""
    text = await refusal(nursery, None, issuer.issue("bob"), caplog)
    assert "the caller does not use TLS, this server does" in text
    assert "the other end's log may say why" in text


async def test_tls_towards_plain_text_is_refused(nursery, issuer, caplog):
    """The server without TLS logs that the caller uses it."""
    text = await refusal(nursery, issuer.issue("ann"), None, caplog)
    assert "the caller uses TLS, this server does not" in text
    assert "it closed the connection; if it is running, see its log" in text


async def test_a_caller_without_a_certificate_is_refused(nursery, issuer, caplog):
    """TLS alone is not enough."""
    bob, mailbox = await open_links(nursery, "bob", tls=issuer.issue("bob"))
    context = ssl.create_default_context()
    issuer.ours.configure_trust(context)
    raw = await call(bob)
    await raw.send_all(MAGIC)
    async with trio.SSLStream(raw, context, server_hostname="bob", https_compatible=True) as stream:
        with pytest.raises((ProtocolError, OSError)):
            await initiate_handshake(stream, Hello("test", "ann"), limit=LIMIT, magic=b"")  # type: ignore[arg-type]
    await wait_until(lambda: "bob closes" in caplog.text)
    assert [] == mailbox.events


@pytest.mark.parametrize("start", [MAGIC[:2], MAGIC, MAGIC + b"\x16\x03\x01\x00"])
async def test_a_caller_that_falls_silent_is_disconnected(
    nursery, issuer, monkeypatch, caplog, start
):
    """The timeout applies at every stage of the handshake."""
    monkeypatch.setattr(links, "HANDSHAKE_TIMEOUT", 0.05)
    monkeypatch.setattr("quorumkit._net.shared_listener.PEEK_SECONDS_MAX", 0.05)
    bob, _ = await open_links(nursery, "bob", tls=issuer.issue("bob"))
    async with await call(bob) as stream:
        await stream.send_all(start)
        with suppress(trio.BrokenResourceError):  # half a magic is unread, which causes a reset
            assert b"" == await stream.receive_some()
    assert "never said hello" in caplog.text


async def test_a_reader_that_is_slow_gets_everything_through_tls(nursery, issuer, monkeypatch):
    """The outbox works behind TLS as before."""
    monkeypatch.setattr(streams, "READ_BYTES", 1000)
    ann, _ = await open_links(nursery, "ann", tls=issuer.issue("ann"))
    bob, mailbox = await open_links(nursery, "bob", tls=issuer.issue("bob"))
    ann.learn("bob", bob.address)
    sends = [Send("bob", TimeoutNow(number)) for number in range(20_000)]
    for start in range(0, len(sends), 1000):
        ann.send(sends[start : start + 1000])
    await wait_until(lambda: len(mailbox.events) == len(sends))
    assert [send.message for send in sends] == [event.message for event in mailbox.events]


async def test_tampering_in_transit_closes_the_connection(nursery, issuer, caplog):
    """Modified data is rejected, and the reason is reported."""
    bob, mailbox = await open_links(nursery, "bob", tls=issuer.issue("bob"))
    raw = await call(bob)
    async with await issuer.issue("ann").dial(raw, "bob") as stream:
        await initiate_handshake(stream, Hello("test", "ann"), limit=LIMIT, magic=b"")
        await raw.send_all(bytes(100))
        await wait_until(lambda: "bob closes the connection from ann: TLS broke" in caplog.text)
    assert [] == mailbox.events


def test_unusable_tls_files_are_refused_at_once(issuer, tmp_path):
    """Missing, mismatched or encrypted files raise an error, without a password prompt."""
    ann, bob = issuer.issue("ann"), issuer.issue("bob")
    encrypted = serialization.load_pem_private_key(ann.key.read_bytes(), None).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"secret"),
    )
    for key in (bob.key, tmp_path / "missing", ann.ca, issuer.write(encrypted)):
        with pytest.raises(ConfigError, match="TLS cannot be used"):
            Tls(ca=ann.ca, cert=ann.cert, key=key)
    with pytest.raises(ConfigError, match="TLS cannot be used"):
        Tls(ca=ann.key, cert=ann.cert, key=ann.key)


async def test_a_cluster_runs_over_tls(real_cluster, issuer):
    """The cluster elects a leader, commits, and survives the loss of that leader."""
    cluster = real_cluster
    addresses: dict[str, str] = {}
    cluster.make_link = lambda name: TcpLinks(
        name, "test", bind=("127.0.0.1", 0), tls=issuer.issue(name), random=Random(name)
    )
    await cluster.start()
    for name, link in cluster.links.items():
        addresses[name] = link.address
    for link in cluster.links.values():
        for name, address in addresses.items():
            link.learn(name, address)
    with trio.fail_after(20):
        leader = await cluster.leader()
        assert [1, 2] == await leader.propose_many([b"a", b"b"])
        await cluster.stop(leader.name)
        successor = await cluster.leader()
        assert 3 == await successor.propose(b"c")


def replace_files(old, new, *names):
    """Write the files of one certificate over those of another, as a renewal does."""
    for name in names or ("cert", "key", "ca"):
        Path(getattr(old, name)).write_bytes(Path(getattr(new, name)).read_bytes())


async def test_a_renewed_certificate_needs_no_restart(nursery, issuer, caplog):
    """The next connection uses the new files."""
    tls = issuer.issue("somebody.else")
    ann, _ = await open_links(nursery, "ann", tls=issuer.issue("ann"))
    bob, mailbox = await open_links(nursery, "bob", tls=tls)
    ann.learn("bob", bob.address)
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: f"is for somebody.else, {ROLE}, not for bob" in caplog.text)
    replace_files(tls, issuer.issue("bob"))

    def try_again():
        ann.send([Send("bob", TimeoutNow(2))])
        return mailbox.events

    await wait_until(try_again)


async def test_the_old_certificate_stays_in_use_while_the_new_files_do_not_match(
    nursery, issuer, caplog
):
    """They are replaced one after the other; a mistake is logged once."""
    tls = issuer.issue("bob")
    replace_files(tls, issuer.issue("bob"), "key")
    ann, _ = await open_links(nursery, "ann", tls=issuer.issue("ann"))
    bob, mailbox = await open_links(nursery, "bob", tls=tls)
    ann.learn("bob", bob.address)
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: mailbox.events)
    await ann.send_snapshot("bob", InstallSnapshot(1, 1, SnapshotMark(7, 1)), MemorySnapshot(b""))
    assert 1 == caplog.text.count("cannot be used, the old one stays")
