"""The overview warns of certificates that expire."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import trio
import trustme

from catalog.operator import AgentControl
from catalog.testing import open_cluster
from catalog_agent.cli.config_file import Settings
from catalog_agent.cli.interfaces import start_interfaces
from catalog_agent.features.history import Overviews
from catalog_agent.http.settings import HttpSettings
from catalog_agent.registry import AgentRegistry, add_features
from tests.catalog.test_certificate_expiry import issue


async def test_operators_are_warned_until_the_certificate_is_renewed(
    tmp_path, autojump_clock, caplog
):
    """The log has the warning once, and the alert asks for the metric that there is."""
    async with open_cluster(
        AgentRegistry, application=add_features, servers=1, clients=0
    ) as cluster:
        catalog, authority = cluster.nodes["s1"], trustme.CA()
        now = datetime.fromtimestamp(catalog.node.wall_clock(), UTC)
        catalog.node.certificates.watch(
            "HTTPS", issue(tmp_path, authority, now + timedelta(days=20))
        )
        await trio.sleep(11)
        (problem,) = (await catalog.call(Overviews.overview)).problems
        metrics = await catalog.call(AgentControl.metrics)
        issue(tmp_path, authority, now + timedelta(days=40))
        await trio.sleep(6)
        assert not (await catalog.call(Overviews.overview)).problems

    assert problem.text.startswith("the certificate for HTTPS of s1 expires at")
    assert 1 == sum(
        record.levelname == "WARNING" and problem.text in record.message
        for record in caplog.records
    )
    alerts = (Path(__file__).parents[3] / "deploy" / "alerts.yml").read_text()
    assert all("catalog_certificate_expiry_seconds" in text for text in (metrics, alerts))


async def test_the_certificate_of_the_https_port_is_watched(tmp_path, autojump_clock, nursery):
    """The port starts as it does in `catalog agent`."""
    async with open_cluster(
        AgentRegistry, application=add_features, servers=1, clients=0
    ) as cluster:
        agent, own = cluster.nodes["s1"], tmp_path / "own.pem"
        now = datetime.fromtimestamp(agent.node.wall_clock(), UTC)
        issue(tmp_path, trustme.CA(), now + timedelta(days=20))
        http = HttpSettings(tls_cert=own, tls_key=own)
        settings = Settings(agent.node.config, https="127.0.0.1:0", http_settings=http)
        await start_interfaces(agent, settings, nursery)
        await trio.sleep(11)
        (problem,) = (await agent.call(Overviews.overview)).problems

    assert problem.text.startswith("the certificate for HTTPS of s1 expires at")
