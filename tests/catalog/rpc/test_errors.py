"""Tests of errors that are sent between agents."""

from __future__ import annotations

import pytest

from catalog.errors import (
    CatalogError,
    Indeterminate,
    NoLeader,
    NoServers,
    NotRegistered,
    OutOfStep,
    Overloaded,
    ProtocolError,
)
from catalog.port.errors import ConnectionLost, NotLeading, Unreachable, fault_of, raised
from quorumkit.errors import reason_of


@pytest.mark.parametrize(
    ("error", "arrives"),
    [
        (NotLeading("x"), NotLeading),
        (NoLeader("x"), NoLeader),
        (NoServers("x"), NoServers),
        (Unreachable("x"), NoServers),
        (Overloaded("x"), Overloaded),
        (Indeterminate("x"), Indeterminate),
        (ConnectionLost("x"), Indeterminate),
        (NotRegistered("x"), NotRegistered),
        (ProtocolError("x"), ProtocolError),
        (ValueError("x"), ValueError),
        (OutOfStep("x"), CatalogError),
    ],
)
def test_errors_arrive_as_the_nearest_class(error, arrives):
    """The message is preserved."""
    found = raised(*fault_of(error))

    assert arrives is type(found)
    assert "x" == reason_of(found)


def test_an_unexpected_exception_has_no_code():
    """It is logged where it happened instead."""
    with pytest.raises(LookupError, match="no code"):
        fault_of(RuntimeError("x"))


def test_an_unknown_code_is_still_an_error():
    """A newer agent may know more of them."""
    assert CatalogError is type(raised("from-the-future", "x"))
