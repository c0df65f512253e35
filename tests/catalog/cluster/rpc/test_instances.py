"""The instances of a lookup cross the port unchanged, and are converted only once."""

import pytest

from catalog import Node, Reply, Service
from catalog._agent.lookups import Lookups
from catalog._calls import instance_codec as instances
from catalog._calls.lookup_deltas import ReceivedLookups, SentLookups
from catalog._cluster.rpc.offers import call_of
from catalog._registry.services.values import Instance, View

CALL = call_of(Lookups.lookup, ("web",), {})


@pytest.fixture(autouse=True)
def nothing_kept():
    instances._cache.clear()


def instance(name, index=1):
    return Instance(Node("n", "10.0.0.1"), Service("web", name), None, (), 1, index)


def test_only_the_instances_that_have_changed_are_decoded_again():
    """Successive replies share the others."""
    same = instance("a")
    replies = [Reply(View(n, "web", (same, instance("b", n))), n, age=0.5) for n in (1, 2)]
    bodies = [SentLookups().encode(CALL, reply) for reply in replies]
    instances._cache.clear()  # as in another process
    first, second = (ReceivedLookups().decode(body) for body in bodies if body)
    assert [first, second] == replies
    assert first.value.instances[0] is second.value.instances[0] is not same


def test_only_the_instances_that_have_changed_are_encoded_again():
    """The others keep their bytes."""
    same = instance("a")
    first, second = (instances.encode_instances("web", (same, instance("b", n))) for n in (1, 2))
    assert first[0] is second[0]
    assert first[1] != second[1]


@pytest.mark.parametrize("limit", ["SERVICES_MAX", "BYTES_MAX"])
def test_the_encoding_cache_is_bounded(monkeypatch, limit):
    """The limits count services and bytes."""
    monkeypatch.setattr(instances, limit, 2)
    for name in "abcde":
        instances.encode_instances(name, (instance("a"),))
        assert len(instances._cache) <= 2
