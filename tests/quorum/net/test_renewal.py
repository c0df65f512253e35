"""A renewed certificate that peers would refuse is rejected, and the old one stays in use."""

from __future__ import annotations

import datetime as dt
import time

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from quorum.lowlevel import TcpLinks
from tests.quorum.net.test_tls import DAY, NOW, ROLE, Issuer, replace_files

SERVER_AUTH, CLIENT_AUTH = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
RENEWED_UNTIL = NOW + 90 * DAY


@pytest.fixture
def issuer(tmp_path):
    return Issuer(tmp_path)


def issue(issuer, *names, usages=(SERVER_AUTH, CLIENT_AUTH), ca="ours", since=None, until=None):
    """Return the files of a certificate for a new key."""
    authority, key = getattr(issuer, ca), ec.generate_private_key(ec.SECP256R1())
    signer = serialization.load_pem_private_key(authority.private_key_pem.bytes(), None)
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([]))
        .issuer_name(x509.load_pem_x509_certificate(authority.cert_pem.bytes()).subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(since or NOW - 2 * DAY)
        .not_valid_after(until or RENEWED_UNTIL)
        .add_extension(x509.SubjectAlternativeName(map(x509.DNSName, names)), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .sign(signer, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return issuer._tls(certificate.public_bytes(pem), private)


def is_renewed(tls):
    """Return whether the certificate in use is no longer the first, which is valid for a day."""
    return abs(tls.certificates.expiries()[0].time - (NOW + DAY)) > dt.timedelta(seconds=1)


@pytest.fixture
async def server_tls(issuer):
    tls = issuer.issue("ann", "alias")
    TcpLinks("ann", "test", tls=tls, bind=("127.0.0.1", 0))
    return tls


@pytest.mark.parametrize(
    ("names", "options", "reason"),
    [
        (("ann", ROLE), {"usages": [SERVER_AUTH]}, "refuse it for clientAuth"),
        (("ann", ROLE), {"usages": [CLIENT_AUTH]}, "refuse it for serverAuth"),
        (("ann", ROLE), {"ca": "foreign"}, "unable to get local issuer"),
        (("ann", ROLE), {"until": NOW - DAY}, "it expired at"),
        (("ann", ROLE), {"since": NOW + DAY}, "not yet valid"),
        (("bob", ROLE), {}, "lacks the name ann"),
        (("ann", "server.dc2.catalog"), {}, f"lacks the name {ROLE}"),
    ],
)
async def test_a_server_rejects_a_renewal_that_peers_would_refuse(
    issuer, server_tls, caplog, names, options, reason
):
    """It says why, once, and accepts the corrected files."""
    replace_files(server_tls, issue(issuer, *names, **options))
    assert [False, False] == [is_renewed(server_tls), is_renewed(server_tls)]
    (record,) = caplog.records
    assert "certificate_not_renewed" == record.event
    assert reason in record.error

    replace_files(server_tls, issue(issuer, "ann", ROLE))
    assert is_renewed(server_tls)


async def test_a_server_changes_its_role_in_two_renewals(issuer, server_tls, caplog):
    for roles in ((ROLE, "server.dc2.catalog"), ("server.dc2.catalog",)):
        replace_files(server_tls, issue(issuer, "ann", *roles))
        assert is_renewed(server_tls)
    assert [] == caplog.records


@pytest.mark.parametrize("usage", [CLIENT_AUTH, SERVER_AUTH], ids=["clientAuth", "serverAuth"])
def test_a_client_needs_only_client_authentication(issuer, usage):
    tls = issuer.issue_client("web")
    replace_files(tls, issue(issuer, "shop", usages=[usage]))
    assert (usage == CLIENT_AUTH) == is_renewed(tls)


def test_a_client_of_a_ca_that_only_the_servers_trust_is_renewed(issuer):
    tls = issuer.issue_client("web", authority=issuer.foreign)
    replace_files(tls, issue(issuer, "web", ca="foreign"))
    assert is_renewed(tls)


def test_a_client_without_server_authentication_must_keep_client_authentication(issuer):
    tls = issue(issuer, "web", usages=[CLIENT_AUTH], until=NOW + DAY)
    replace_files(tls, issue(issuer, "web", usages=[SERVER_AUTH]))
    assert not is_renewed(tls)


async def test_a_single_server_that_never_had_client_authentication_is_renewed(issuer):
    tls = issue(issuer, "ann", ROLE, usages=[SERVER_AUTH], until=NOW + DAY)
    TcpLinks("ann", "test", tls=tls, bind=("127.0.0.1", 0))
    replace_files(tls, issue(issuer, "ann", ROLE, usages=[SERVER_AUTH]))
    assert is_renewed(tls)


def test_an_expired_certificate_is_not_preferred_to_one_from_an_unknown_ca(issuer, monkeypatch):
    """The clients have moved to a CA of their own, which only the servers' CA files contain."""

    class Later(dt.datetime):
        @classmethod
        def now(cls, tz=None):
            return super().now(tz) + 2 * DAY

    monkeypatch.setattr("quorumkit._tls.certificates.POLL_SECONDS", 0.0)
    tls = issuer.issue_client("web")
    replace_files(tls, issue(issuer, "web", ca="foreign"))
    assert not is_renewed(tls)
    monkeypatch.setattr("quorumkit._tls.certificates.datetime", Later)
    assert is_renewed(tls)


async def test_each_step_of_a_ca_rotation_is_adopted(issuer, server_tls, caplog):
    old_ca, new_ca = issuer.ours.cert_pem.bytes(), issuer.foreign.cert_pem.bytes()
    renewed = issue(issuer, "ann", ROLE, ca="foreign")
    for files, trusted in [
        ({server_tls.ca: old_ca + new_ca}, 2),
        ({server_tls.cert: renewed.cert.read_bytes(), server_tls.key: renewed.key.read_bytes()}, 2),
        ({server_tls.ca: new_ca}, 1),
    ]:
        for file, content in files.items():
            issuer.write(content).replace(file)
        assert trusted == len(server_tls.client_context().get_ca_certs())
    assert is_renewed(server_tls)
    assert [] == caplog.records


def test_loading_the_files_makes_no_handshake(issuer, monkeypatch):
    """Each new client would pay for it."""
    monkeypatch.setattr("quorumkit._tls.certificates._handshake_in_memory", pytest.fail)
    issuer.issue_client("web")


@pytest.mark.long
def test_a_certificate_is_adopted_once_it_becomes_valid(issuer, monkeypatch, caplog):
    """The issuer's clock is ahead of ours. The repeated attempts are not logged."""
    monkeypatch.setattr("quorumkit._tls.certificates.POLL_SECONDS", 0.0)
    tls, soon = issuer.issue_client("web"), dt.datetime.now(dt.UTC) + dt.timedelta(seconds=2)
    replace_files(tls, issue(issuer, "web", since=soon))
    while not is_renewed(tls):
        time.sleep(0.1)
    assert len(caplog.records) <= 1
