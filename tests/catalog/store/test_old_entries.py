"""Entries that were accepted once are applied by every later version, however strict it is."""

from __future__ import annotations

import sys
from contextlib import suppress
from random import Random
from typing import Any

import attrs
import pytest

from catalog.errors import ProtocolError
from catalog.features.coordinates import values as coordinates
from catalog.features.kv import values as keys
from catalog.features.kv.commands import PutKey
from catalog.features.services import checks
from catalog.features.services import values as services
from catalog.registry.services.checks import Status, TtlCheck
from catalog.features.services.commands import RegisterNode, RegisterService, SetCheck
from catalog.registry.services.values import Node, Service
from catalog.features.sessions import values as sessions
from catalog.store.command import Refusal
from catalog.registry.transactions import Batch, Transaction
from catalog.store.write import encode
from tests.catalog.stores import OPERATIONS, Registry
from tests.simulation.registry.extremes import Extremes

NODE = RegisterNode(Node("a", "10.0.0.1"))


def refuse(*_: Any) -> None:
    raise ValueError("refused by a stricter version")


@pytest.fixture
def refuse_everything(monkeypatch):
    """Make all validators of all values refuse everything."""

    def refuse_everything() -> None:
        command_modules = dict.fromkeys(sys.modules[kind.__module__] for kind in OPERATIONS)
        for module in (
            checks,
            coordinates,
            keys,
            services,
            sessions,
            *command_modules,
        ):
            for kind in vars(module).values():
                if isinstance(kind, type) and attrs.has(kind):
                    names = kind.__init__.__globals__
                    for name in [one for one in names if one.startswith("__attr_validator_")]:
                        monkeypatch.setitem(names, name, refuse)

    return refuse_everything


def draw(seed: int, count: int) -> list[bytes]:
    """Return extreme commands, among them all kinds of operations."""
    extremes = Extremes(Random(seed))
    kinds = [*OPERATIONS * (count // 20), Batch, Transaction, Transaction]
    payloads = [encode(NODE)]
    for kind in Random(seed).sample(kinds, len(kinds)):
        with suppress(ProtocolError):  # it is too large: the caller gets this error
            payloads.append(encode(extremes.draw(kind)))
    return payloads


@pytest.mark.parametrize("seed", range(3))
def test_stricter_validators_change_no_result(registry, write, refuse_everything, seed):
    """Answers and snapshots are the same if today's validators refuse every value."""
    payloads = draw(seed, 400)
    answers = write(registry, *payloads, stamp=1000)
    snapshot = registry.to_bytes()
    assert not {Refusal.MALFORMED, Refusal.FAILED} & {one.refusal for one in answers}

    refuse_everything()
    with pytest.raises(ValueError, match="stricter"):
        PutKey("k", b"")
    later = Registry()
    assert answers == write(later, *payloads, stamp=1000)
    assert snapshot == later.to_bytes()
    later.restore(snapshot)
    assert snapshot == later.to_bytes()


def test_the_longest_service_id_leaves_room_for_its_checks(registry, write):
    """The check of such a service can be reported."""
    service = Service("web", "x" * 960, checks=[TtlCheck(10)])
    (check_id,) = service.named_checks()
    write(registry, NODE, RegisterService("a", service))
    (answer,) = write(registry, SetCheck("a", check_id, Status.PASSING))

    assert answer.ok
    assert registry.lookup("web").instances


def test_a_fault_in_a_command_changes_nothing_and_stops_no_server(registry, write, monkeypatch):
    """The entry is refused, what it had done is undone, and the next one is applied."""
    write(registry, NODE)
    before = registry.to_bytes()
    apply = PutKey.apply

    def faulty(command: PutKey, db: Registry) -> Any:
        apply(command, db)
        raise KeyError(command)

    with monkeypatch.context() as patch:
        patch.setattr(PutKey, "apply", faulty)
        (answer,) = write(registry, PutKey("k", b"v"))
    assert Refusal.FAILED == answer.refusal
    assert registry.get("k") is None
    assert len(before) == len(registry.to_bytes())

    (answer,) = write(registry, PutKey("k", b"v"))
    assert answer.ok
