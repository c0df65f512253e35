"""Entries that were accepted once are applied by every later version, however strict it is."""

from __future__ import annotations

import sys
from typing import Any

import attrs
import pytest

import quorum
from catalog._registry.keys.part import Keys
from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.part import Services
from catalog._registry.services.values import Node, Service
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from catalog._registry.standard import Registry
from quorum._objects.commands import command_of
from tests.catalog.stores import Store

NODE = Node("a", "10.0.0.1")
CALLS: list[tuple[Any, ...]] = [
    ("services", Services.register_agent, NODE),
    ("services", Services.register_service, "a", Service("web", checks=[TtlCheck(10)])),
    ("services", Services.set_check, "a", "service:web", Status.PASSING),
    ("sessions", Sessions.create, SessionRecord("s", "a", ttl=10)),
    ("keys", Keys.put, "k", b"v"),
    ("keys", Keys.acquire, "lock", b"", "s"),
    ("services", Services.set_node_health, "a", Status.CRITICAL),
    ("keys", Keys.delete, "k"),
    ("services", Services.deregister_service, "a", "web"),
]


def refuse(*_: Any) -> None:
    raise ValueError("refused by a stricter version")


def refuse_everything(monkeypatch) -> None:
    """Make all validators of the registry's values refuse everything."""
    for name, module in list(sys.modules.items()):
        for kind in vars(module).values() if name.startswith("catalog._registry") else ():
            if isinstance(kind, type) and attrs.has(kind):
                names = getattr(kind.__init__, "__globals__", {})
                for validator in [key for key in names if key.startswith("__attr_validator_")]:
                    monkeypatch.setitem(names, validator, refuse)


def test_stricter_validators_change_no_result(monkeypatch):
    """Answers and snapshots are the same if today's validators refuse every value."""
    first, later = quorum.lowlevel.Replicated(Registry()), quorum.lowlevel.Replicated(Registry())
    payloads = tuple(
        first.encode_call((part,), command_of(command), args, {}) for part, command, *args in CALLS
    )
    count = len(payloads)
    entries = quorum.lowlevel.Entries(1, (1,) * count, (1000,) * count, bytes(count), payloads)
    answers, snapshot = first.apply(entries), first.snapshot()
    assert {bytes} == set(map(type, answers))

    refuse_everything(monkeypatch)
    with pytest.raises(ValueError, match="stricter"):
        Service("web")
    assert answers == later.apply(entries)
    assert snapshot == later.snapshot()
    later.restore(snapshot)
    assert snapshot == later.snapshot()


def test_the_longest_service_id_leaves_room_for_its_checks():
    """The check of such a service can be reported."""
    store, service = Store(), Service("web", "x" * 960, checks=[TtlCheck(10)])
    (check_id,) = service.named_checks()
    store.do(Services.register_node, NODE)
    store.do(Services.register_service, "a", service)
    store.do(Services.set_check, "a", check_id, Status.PASSING)

    assert store.read(Services.lookup, "web").value.select(healthy=True).instances
