"""Certificates that expire soon appear in the log, the metrics, the alerts and the overview."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trio
import trustme
from cryptography import x509

from catalog import STANDARD, Agent
from catalog.api import ScopedCatalog
from catalog.cluster.requests import Metrics
from catalog.node.certificate_expiry import CertificateExpiry
from catalog.testing import open_cluster
from catalog_agent.cli.config_file import Settings
from catalog_agent.cli.interfaces import start_interfaces
from catalog_agent.features.history.requests import Overview
from catalog_agent.http.settings import HttpSettings
from quorumkit.certificates import Certificates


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


def test_the_authority_is_watched_too(tmp_path):
    """The certificate that has expired comes first."""
    certificates = issue(tmp_path, trustme.CA(), datetime(2030, 1, 1, tzinfo=UTC))
    expiry = CertificateExpiry("s1", lambda: certificates.expiries()[1].time.timestamp() - 60)
    expiry.watch("RPC", certificates)

    own, authority = expiry.warnings()
    assert (True, False) == (own.has_expired, authority.has_expired)
    assert "ca.pem" in authority.remedy


async def test_operators_are_warned_until_the_certificate_is_renewed(
    tmp_path, autojump_clock, caplog
):
    """The log has the warning once, and the alert asks for the metric that there is."""
    async with open_cluster(*STANDARD, servers=1, clients=0) as cluster:
        node, authority = cluster.nodes["s1"], trustme.CA()
        catalog, now = ScopedCatalog(node), datetime.fromtimestamp(node.wall_clock(), UTC)
        node.certificates.watch("HTTPS", issue(tmp_path, authority, now + timedelta(days=20)))
        await trio.sleep(11)
        (problem,) = (await catalog.ask(Overview())).problems
        metrics = await catalog.ask(Metrics())
        issue(tmp_path, authority, now + timedelta(days=40))
        await trio.sleep(6)
        assert not (await catalog.ask(Overview())).problems

    assert problem.text.startswith("the certificate for HTTPS of s1 expires at")
    assert 1 == sum(
        one.levelname == "WARNING" and problem.text in one.message for one in caplog.records
    )
    alerts = (Path(__file__).parents[2] / "deploy" / "alerts.yml").read_text()
    assert all("catalog_certificate_expiry_seconds" in text for text in (metrics, alerts))


async def test_the_certificate_of_the_https_port_is_watched(tmp_path, autojump_clock, nursery):
    """The port starts as it does in `catalog agent`."""
    async with open_cluster(*STANDARD, servers=1, clients=0) as cluster:
        agent, own = Agent(cluster.nodes["s1"]), tmp_path / "own.pem"
        now = datetime.fromtimestamp(agent.node.wall_clock(), UTC)
        issue(tmp_path, trustme.CA(), now + timedelta(days=20))
        http = HttpSettings(tls_cert=own, tls_key=own)
        settings = Settings(agent.node.config, https="127.0.0.1:0", http_settings=http)
        await start_interfaces(agent, settings, nursery)
        await trio.sleep(11)
        (problem,) = (await agent.ask(Overview())).problems

    assert problem.text.startswith("the certificate for HTTPS of s1 expires at")
