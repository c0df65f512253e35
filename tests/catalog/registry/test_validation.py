"""Tests of the validation of commands."""

from __future__ import annotations

import pytest

from catalog import Node, Service, Status, TtlCheck
from catalog._registry.keys.part import Keys
from catalog._registry.services.part import Services
from catalog._registry.steps import DeleteKey, RegisterNode, RegisterService
from catalog._registry.transactions import Transactions
from catalog.limits import STEPS_MAX


@pytest.mark.parametrize(
    ("command", "arguments"),
    [
        (Keys.put, {"key": "k", "value": b"", "cas": -1}),
        (Keys.put, {"key": "", "value": b""}),
        (Keys.delete, {"key": ""}),
        (Keys.delete, {"key": "k", "cas": 1, "recurse": True}),
        (Transactions.apply, {"steps": ()}),
        (Transactions.apply, {"steps": (DeleteKey("k"),) * (STEPS_MAX + 1)}),
    ],
    ids=["negative cas", "no key to put", "no key to delete", "cas of many", "no step", "many"],
)
def test_invalid_commands_are_refused(store, command, arguments) -> None:
    """A command that can have no meaning changes nothing."""
    with pytest.raises(ValueError, match=r"must|has|use"):
        store.do(command, **arguments)


@pytest.mark.parametrize(
    "make",
    [lambda: RegisterNode("n1"), lambda: RegisterService("n1", "web")],  # type: ignore[arg-type]
    ids=["node", "service"],
)
def test_a_wrong_type_is_refused(make) -> None:
    """A step checks the types of its fields."""
    with pytest.raises(TypeError):
        make()


def test_an_empty_prefix_means_all_keys(store) -> None:
    """Only a recursive delete may leave the key empty."""
    store.do(Keys.put, "k", b"")
    store.do(Keys.delete, "", recurse=True)

    assert () == store.read(Keys.names).value


def test_check_output_is_truncated(store) -> None:
    """A check may say as much as it likes; the registry keeps 4096 characters of it."""
    store.do(Services.register_node, Node("n1", "10.0.0.1"))
    store.do(Services.register_service, "n1", Service("web", checks=[TtlCheck(5, id="c")]))
    store.do(Services.set_check, "n1", "c", Status.PASSING, "x" * 9999)

    assert 4096 == len(store.read(Services.read_check, "n1", "c").state.output)
