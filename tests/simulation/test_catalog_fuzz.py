"""Extreme requests to real servers: `python -m tests.simulation registry --fuzz 100000`."""

from __future__ import annotations

import pytest

from tests.simulation.registry.fuzz import fuzz

pytestmark = pytest.mark.long


async def test_no_valid_request_stops_a_server(tmp_path):
    """All kinds of requests are sent with extreme values, and then all servers restart."""
    report = await fuzz(tmp_path, requests=600, seed=1)

    assert [] == report.faults
    assert report.equal
    assert report.outcomes["answered"] > 200
