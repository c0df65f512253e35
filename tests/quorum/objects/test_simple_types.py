"""Simple types are converted without cattrs, but to the same bytes and values."""

from __future__ import annotations

import dataclasses
import subprocess
import sys
from types import GenericAlias
from typing import Any, Literal

import attrs
import cbor2
import pytest

from quorum.batteries import Lease, Leases
from quorum.objects.cattrs_types import cattrs_hooks
from quorum.objects.simple_types import simple_class_hooks, simple_hooks

LEASES = Leases[str]()
LEASES.put("key", "value", 1.5)
SCALARS = [None, True, 1, 1.5, "1", "a", b"1"]


def attempt(convert, value):
    try:
        return repr(convert(value))
    except Exception:  # noqa: BLE001 - the callers treat all errors alike
        return "refused"


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        *[(type(value), value) for value in SCALARS[1:]],
        *[(type(value) | None, value) for value in SCALARS[1:]],
        (None, None),
        (Literal["a", "b"], "a"),
        (list[float], [1, 2.5]),
        (dict[tuple[int, str], bytes | None], {(2, "b"): None, (1, "a"): b""}),
        (tuple[int, str], (1, "a")),
        (Lease[int] | None, Lease(1, 2)),
        (Leases[str], LEASES),
    ],
    ids=repr,
)
def test_both_converters_agree(kind, value):
    """They also accept and refuse the same input of other shapes."""
    ours, theirs = simple_hooks(kind), cattrs_hooks(kind, "")
    data = cbor2.dumps(ours.plain(value))
    assert data == cbor2.dumps(theirs.plain(value))
    lease = {"value": 1, "version": 2}
    for plain in (cbor2.loads(data), *SCALARS, [1], [1, 2], [1, 2, 3], lease, lease | {"new": 1}):
        assert attempt(ours.typed, plain) == attempt(theirs.typed, plain)


@pytest.mark.parametrize("kind", [Any, list, set[int], tuple[int, ...], int | str, Lease[Any]])
def test_other_types_are_left_to_cattrs(kind):
    """One such part is enough."""
    assert simple_hooks(GenericAlias(list, kind)) is None


@pytest.mark.parametrize("decorate", [attrs.define, attrs.frozen, dataclasses.dataclass])
def test_both_converters_agree_on_a_state_with_simple_fields(decorate):
    """Both refuse a missing or an unknown field, and fill in a default."""

    @decorate
    class Shop:
        name: str
        stock: dict[str, int] | None = None

    ours, theirs = simple_class_hooks(Shop), cattrs_hooks(Shop, "")
    shop = Shop("corner", {"plum": 1, "pear": 2})  # type: ignore[call-arg]
    assert cbor2.dumps(theirs.plain(shop)) == cbor2.dumps(ours.plain(shop))
    for plain in (ours.plain(shop), {"name": 1}, {}, {"name": "", "new": 1}, *SCALARS):
        assert attempt(ours.typed, plain) == attempt(theirs.typed, plain)


@pytest.mark.parametrize(
    ("name", "hint", "options"),
    [("x", Any, {}), ("_x", int, {}), ("x", int, {"init": False}), ("x", int, {"converter": abs})],
)
def test_a_state_with_any_other_field_is_left_to_cattrs(name, hint, options):
    """Its constructor may not take the field under its name, or unchanged."""
    body = {"__annotations__": {name: hint}, name: attrs.field(**options)}
    assert simple_class_hooks(attrs.define(type("State", (), body))) is None


@pytest.mark.long
def test_patroni_does_not_load_cattrs():
    """Neither commands, nor snapshots, nor the queries of `patronictl` need it."""
    program = """
import sys
from quorum.objects.replicated_object import Replicated
from quorum.batteries import Leases
from quorum.trio.remote.methods import describe
Replicated(Leases[str]()).snapshot()
for query in (Leases.get, Leases.items, Leases.changes):
    describe(Leases[str], (), query).check()
assert "cattrs" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], check=True)
