"""Lookups and subscriptions give right answers while servers and data centres are away."""

from __future__ import annotations

import pytest

from catalog.registry.access.authorizer import CheckedCaller
from catalog.features.gossip_services import reads
from catalog.node.local.tokens import TokenWriter
from catalog.rpc.request import Consistency
from tests.simulation.registry import outages


@pytest.mark.long
@pytest.mark.parametrize(("seed", "datacenters"), [(1, 1), (2, 2)])
def test_answers_are_right_during_outages(seed: int, datacenters: int) -> None:
    """Some requests fail meanwhile, which shows that the outages are felt."""
    report = outages.run(seed, datacenters=datacenters)
    assert [] == list(report.violations)
    assert report.counts["lookup: failed"]


async def _nothing_written(*_: object) -> int:
    return 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("promise", "target", "name", "value"),
    [
        ("NotKnown", CheckedCaller, "disclose", lambda _: None),
        ("NoServer", reads, "SERVERS_SECONDS", dict.fromkeys(Consistency, 5.0)),
        ("Dead", TokenWriter, "_write_again", _nothing_written),
    ],
    ids=["hidden-silently", "waits-for-servers", "ended-token"],
)
def test_a_broken_rule_is_found(monkeypatch, promise, target, name, value) -> None:
    """Each of these was a bug."""
    monkeypatch.setattr(target, name, value)
    assert [promise] == [one.promise for one in outages.run(1, outages=1).violations]


@pytest.mark.long
def test_a_false_empty_list_is_found(monkeypatch) -> None:
    """The agent answers for a former gossip service as if it had all instances."""
    monkeypatch.setattr(reads.MergedReads, "_has_gossip", lambda *_: True)
    monkeypatch.setattr(reads, "_incomplete", lambda _request, reply, _why: reply)
    assert ["NotKnown"] == [one.promise for one in outages.run(1, outages=1).violations]
