"""Lookups and subscriptions give right answers while servers and data centres are away."""

from __future__ import annotations

import pytest

from catalog import Consistency
from catalog._agent import lookups
from catalog._agent.local.writer import NodeWriter
from catalog._registry.access.authorizer import CheckedCaller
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
        ("NoServer", lookups, "SERVERS_SECONDS", dict.fromkeys(Consistency, 5.0)),
        ("Dead", NodeWriter, "_retry_with_other_tokens", _nothing_written),
    ],
    ids=["hidden-silently", "waits-for-servers", "ended-token"],
)
def test_a_mutation_is_caught(monkeypatch, promise, target, name, value) -> None:
    """Each of these was a bug."""
    monkeypatch.setattr(target, name, value)
    if promise == "NotKnown":  # a lookup has a second defence
        monkeypatch.setattr(lookups, "may_discover", lambda *_: True)
    assert [promise] == [violation.promise for violation in outages.run(1, outages=1).violations]


@pytest.mark.long
def test_a_false_empty_list_is_found(monkeypatch) -> None:
    """The agent answers for a former gossip service as if it had all instances."""

    def merged(self, read, raft):
        return self._shared_result(read, raft, self.view.index(read.topic), self._merge)

    monkeypatch.setattr(lookups.Lookups, "_has_gossip", lambda *_: True)
    monkeypatch.setattr(lookups.Lookups, "_result", merged)
    assert ["NotKnown"] == [violation.promise for violation in outages.run(1, outages=1).violations]
