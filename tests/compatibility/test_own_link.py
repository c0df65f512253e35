"""A cluster on a user's own link is upgraded from the real previous release."""

from __future__ import annotations

import json

import pytest

from quorumkit import free_ports
from tests.compatibility.releases import NEW
from tests.compatibility.test_rolling_upgrade import SERVERS, Cluster, Process

pytestmark = pytest.mark.long


@pytest.mark.parametrize("updates_link", [False, True], ids=["same link", "new link"])
def test_servers_of_both_releases_elect_each_other(old, tmp_path, updates_link):
    """While one server is down for its upgrade, each of the others needs the other's vote."""
    cluster = Cluster("bus", tmp_path)
    ports = json.dumps(dict(zip(SERVERS, free_ports(len(SERVERS)), strict=True)))

    def start(name, library):
        example = (library if updates_link else old).root / "examples" / "bus_link.py"
        output = tmp_path / f"{len(cluster.started)}-{name}"
        cluster.running[name] = Process(
            [str(example), name, ports], library, output, "bus_server.py"
        )
        cluster.started.append(cluster.running[name])

    try:
        for name in SERVERS:
            start(name, old)
        for name in SERVERS:
            cluster.wait_for_more_than(cluster.counts(SERVERS, "votes"))
            cluster.stop(name, kill=True)
            for _ in range(2):  # the first leader may have been elected earlier
                cluster.wait_for_more_than(cluster.counts(cluster.running, "led"))
            start(name, NEW)
        cluster.wait_for_more_than(cluster.counts(SERVERS, "votes"))
    finally:
        for process in cluster.started:
            process.end(kill=True)

    totals = [total for (total,) in cluster.events("led")]
    assert len(totals) == len(set(totals)), "an acknowledged write was lost"
    assert not any("drops a frame" in process.log.read_text() for process in cluster.started)
