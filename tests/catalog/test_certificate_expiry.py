"""Certificates that expire soon appear in the log, the metrics, the alerts and the overview."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest
import trustme
from cryptography import x509

import quorum
from catalog._cluster.config.access import AccessConfig
from catalog._cluster.config.agent import AgentConfig
from quorumkit._tls.certificates import CertificateExpiry, Certificates


def issue(directory: Path, authority: trustme.CA, not_after: datetime) -> Certificates:
    """Write the files of a certificate, and load them."""
    own, ca = directory / "own.pem", directory / "ca.pem"
    issued = authority.issue_cert(
        "s1", not_before=datetime(1960, 1, 1, tzinfo=UTC), not_after=not_after
    )
    issued.private_key_and_cert_chain_pem.write_to_path(own)
    authority.cert_pem.write_to_path(ca)
    return Certificates(own, own, ca)


@pytest.mark.parametrize("year", [1999, 2049, 2050])
def test_the_expiry_is_read_in_both_encodings(tmp_path, year):
    """Years have four digits from 2050 on. A certificate that has expired is read as well."""
    authority, end = trustme.CA(), datetime(year, 2, 3, 4, 5, 6, tzinfo=UTC)
    own, ca = issue(tmp_path, authority, end).expiries()

    assert end == own.time
    assert x509.load_pem_x509_certificate(authority.cert_pem.bytes()).not_valid_after_utc == ca.time


def test_the_expiry_of_the_ca_certificate_is_monitored_too(tmp_path):
    """The certificate that has expired comes first."""
    certificates = issue(tmp_path, trustme.CA(), datetime(2030, 1, 1, tzinfo=UTC))
    expiry = CertificateExpiry("s1", lambda: certificates.expiries()[1].time.timestamp() - 60)
    expiry.watch("RPC", certificates)

    own, authority = expiry.warnings()
    assert (True, False) == (own.has_expired, authority.has_expired)
    assert "ca.pem" in authority.remedy


def test_a_renewal_is_found_after_a_change_of_the_working_directory(tmp_path, monkeypatch):
    """The files were named by relative paths."""
    authority, end = trustme.CA(), datetime(2041, 1, 1, tzinfo=UTC)
    monkeypatch.chdir(tmp_path)
    certificates = issue(Path(), authority, datetime(2040, 1, 1, tzinfo=UTC))
    monkeypatch.chdir(tmp_path.parent)
    (tmp_path / "own.pem").rename(tmp_path / "old.pem")
    issue(tmp_path, authority, end)

    assert end == certificates.expiries()[0].time


def test_the_files_of_an_agent_do_not_move_with_the_working_directory(tmp_path, monkeypatch):
    """They are opened later than the settings are made."""
    monkeypatch.chdir(tmp_path)
    issue(tmp_path, trustme.CA(), datetime(2040, 1, 1, tzinfo=UTC))
    acl = AccessConfig(audit_log="audit.log")
    config = AgentConfig("c1", tls=quorum.Tls(ca="ca.pem", cert="own.pem", key="own.pem"), acl=acl)

    assert config.tls is not None
    assert (tmp_path / "ca.pem", tmp_path / "audit.log") == (config.tls.ca, config.acl.audit_log)
