"""The registry of a cluster that `quorum recover` has made from one survivor."""

from __future__ import annotations

import quorum
from catalog._registry.keys.part import Keys
from catalog._registry.services.part import Services
from catalog._registry.services.values import Node, Service
from tests.catalog.stores import Store


def test_all_rows_count_as_changed_by_a_recovery():
    """A reader may have seen changes that are lost, so none of its indexes may look current."""
    survivor, first_index = Store(), 1 << 50
    survivor.do(Services.register_node, Node("n1", "10.0.0.1"))
    survivor.do(Services.register_service, "n1", Service("web"))
    survivor.do(Keys.put, "a", b"1")

    quorum.lowlevel.Replicated(survivor.state).after_recovery(first_index, 0)
    copy = survivor.copy()

    assert b"1" == copy.read(Keys.get, "a").value.value
    for query, name in ((Keys.get, "a"), (Keys.get, "lost"), (Services.lookup, "web")):
        assert first_index == copy.read(query, name).index
