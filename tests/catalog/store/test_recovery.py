"""The store of a cluster that `quorum recover` has made from one survivor."""

from __future__ import annotations

from catalog.features.kv.commands import PutKey
from catalog.features.kv.queries import Get
from catalog.features.services.commands import RegisterNode, RegisterService
from catalog.features.services.queries import Lookup
from catalog.registry.services.values import Node, Service
from catalog.store.write import encode
from quorum import Entries
from tests.catalog.stores import Registry


def test_all_rows_count_as_changed_by_a_recovery():
    """A reader may have seen changes that are lost, so none of its indexes may look current."""
    survivor, copy, first_index = Registry(), Registry(), 1 << 50
    node = Node("n1", "10.0.0.1")
    commands = (RegisterNode(node), RegisterService("n1", Service("web")), PutKey("a", b"1"))
    survivor.apply(Entries(1, (1,) * 3, (0,) * 3, bytes(3), tuple(map(encode, commands))))

    survivor.after_recovery(first_index, 0)
    copy.restore(survivor.to_bytes())

    assert b"1" == copy.get("a").value
    for query in (Get("a"), Get("lost"), Lookup("web")):
        assert first_index == copy.find(query)[1]
