"""The names that 0.8 renamed still work, with a `FutureWarning` at the caller's line."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import contextmanager
from pkgutil import resolve_name
from random import Random

import attrs
import pytest

import quorum.testing
from quorum import core, errors, health
from quorum.batteries import Counter

DIVERGENCE = core.Divergence(1, 2, ("b", "c"))
FACADES = ("", ".aio", ".blocking")
HANDLES = [f"quorum{facade}:{name}" for facade in FACADES for name in ("Replica", "Client")]
METHODS = [
    *((path, "look", "read_stale") for path in HANDLES),
    *((path, "look_with_age", "read_stale_with_age") for path in HANDLES),
    *((f"quorum{facade}:Server", "look", "read_stale") for facade in FACADES),
    *((f"catalog{facade}:Agent", "look", "read_stale") for facade in FACADES),
    *((f"catalog{facade}:Catalog", "look", "read_stale") for facade in FACADES),
    ("quorum.lowlevel:Replicated", "look", "read_stale"),
    ("catalog.lowlevel:Servers", "look_with_age", "read_stale_with_age"),
    ("catalog.parts:Registrar", "look", "read_alias_target"),
]


@contextmanager
def deprecated(old: str, new: str) -> Iterator[None]:
    """Expect exactly one warning, which has both names and points at this file."""
    with pytest.warns(FutureWarning, match=f"{old}`.* is deprecated: use `{new}`") as caught:
        yield
    assert [__file__] == [warning.filename for warning in caught]


def make_raft(**arguments):
    mark = core.SnapshotMark(members=core.Members(voters=("a", "b", "c")))
    recovered = core.Recovered(mark=mark)
    return core.Raft("a", recovered, quorum.Config(), now=0, random=Random(0), **arguments)


@pytest.mark.parametrize(
    ("module", "old", "new"),
    [
        (errors, "StateDiffers", "StateDiverged"),
        (core, "Difference", "Divergence"),
        (core, "PartReceived", "ChunkReceived"),
        (core, "RoomChanged", "DiskFullChanged"),
    ],
)
def test_an_old_class_name_is_the_same_class(module, old, new):
    """So `except` and `isinstance` work with either name."""
    with deprecated(old, new):
        assert getattr(module, old) is getattr(module, new)
    assert not hasattr(module, "Missing")


@pytest.mark.parametrize(("path", "old", "new"), METHODS)
def test_an_old_method_name_is_the_same_method(path, old, new):
    """This holds under trio, asyncio and threads."""
    instance = object.__new__(resolve_name(path))
    with deprecated(old, new):
        assert getattr(instance, old) == getattr(instance, new)


async def test_an_old_method_can_be_called_bound_or_unbound(autojump_clock):
    """Each form warns once."""
    async with quorum.testing.open_cluster(Counter) as cluster:
        replica = next(iter(cluster.replicas.values()))
        with deprecated("look", "read_stale"):
            assert 0 == await replica.look(Counter.get)  # type: ignore[attr-defined]
        with deprecated("look", "read_stale"):
            assert 0 == await quorum.Replica.look(replica, Counter.get)  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("instance", "old", "new", "value"),
    [
        (make_raft().statistics(), "difference", "divergence", DIVERGENCE),
        (make_raft().statistics(), "last_difference", "last_divergence", DIVERGENCE),
        (make_raft().statistics(), "outvoted", "diverged", ("b",)),
        (DIVERGENCE, "outvoted", "is_decided", False),
        (core.Digests(1, ()), "outvoted", "diverged", True),
        (core.Digests(1, ()), "outvoted_code", "diverged_code", 7),
    ],
)
def test_an_old_field_name_works_as_argument_and_attribute(instance, old, new, value):
    """`attrs.evolve` passes both names, and the caller's value must win."""
    with deprecated(old, new):
        changed = attrs.evolve(instance, **{old: value})
    with deprecated(old, new):
        assert value == getattr(changed, old) == getattr(changed, new)


def test_the_core_accepts_its_old_names():
    """Custom drivers of 0.7 use them."""
    with deprecated("difference", "divergence"):
        raft = make_raft(difference=DIVERGENCE)
    with deprecated("is_outvoted", "is_diverged"):
        assert raft.is_outvoted


def test_a_simulated_client_accepts_its_old_keyword():
    """The warning comes at the call, before the coroutine runs."""
    with deprecated("look", "question"):
        object.__new__(quorum.testing.Client).read(look=len).close()  # type: ignore[call-arg]


def test_inspecting_a_class_does_not_warn(recwarn):
    """Documentation tools and mocks read all attributes of a class."""
    assert "look" in dict(inspect.getmembers(quorum.Replica))
    assert not recwarn


def test_the_readiness_json_keeps_its_key():
    """Monitoring scripts read it, and would see no warning."""
    readiness = health.check(make_raft(divergence=DIVERGENCE).statistics())
    assert str(DIVERGENCE) == attrs.asdict(readiness)["difference"] == readiness.divergence
