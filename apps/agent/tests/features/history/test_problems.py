"""Agents report a full disk, lossy links and the reason of a crash."""

from __future__ import annotations

import shutil
from types import SimpleNamespace
from typing import Any

import trio

from catalog_agent.features.history.problems import LOOK_SECONDS, ProblemReports
from quorumkit._tls.certificates import CertificateExpiry


def reporter(lost, directory=None):
    sent = []

    async def do(_command, _node, _started_ms, problems):
        sent.append([problem.text for problem in problems])
        return True

    gossip: Any = SimpleNamespace(name="a", lost_probes=lambda: lost)
    servers: Any = SimpleNamespace(do=do)
    certificates = CertificateExpiry("a", lambda: 1.0)
    return ProblemReports(gossip, lambda: servers, directory, 1.0, certificates), sent


async def test_a_lossy_link_is_reported_when_it_begins_and_ends(autojump_clock, nursery):
    """Single lost probes are normal, and do not end a reported problem either."""
    lost = {}
    reports, sent = reporter(lost)
    nursery.start_soon(reports.run)
    await trio.sleep(1)
    for count in (2, 3, 1, 3, 0):
        lost.clear()
        lost |= {"b": (count, 16)} if count else {}
        await trio.sleep(LOOK_SECONDS)

    assert [[], ["the link from a to b loses packets"], []] == sent


async def test_a_server_that_stops_reports_its_disk(tmp_path, monkeypatch, mock_clock):
    """The disk may have filled up since the last check."""
    monkeypatch.setattr(shutil, "disk_usage", lambda _: (10**9, 10**9, 0))
    reports, sent = reporter({}, tmp_path)
    await reports.report_failure(OSError("no space is left"))

    assert [["the disk of a is full", "a had to stop"]] == sent
