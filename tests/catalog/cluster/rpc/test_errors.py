"""Tests of errors that are sent between agents."""

from __future__ import annotations

import pytest

import quorum
from catalog._cluster.rpc.channel import FAILURE, Frame
from catalog._cluster.rpc.errors import ConnectionLost, Unreachable, error_of, failure_of
from catalog.errors import (
    Indeterminate,
    NoLeader,
    NoServers,
    NotRegistered,
    NotUpgraded,
    Overloaded,
    ProtocolError,
    QuorumError,
    SessionLost,
)
from quorumkit._errors import reason_of


@pytest.mark.parametrize(
    ("error", "arrives"),
    [
        (quorum.errors.Superseded("x"), NoLeader),
        (NoLeader("x"), NoLeader),
        (NoServers("x"), NoServers),
        (Unreachable("x"), NoServers),
        (Overloaded("x"), Overloaded),
        (Indeterminate("x"), Indeterminate),
        (ConnectionLost("x"), Indeterminate),
        (NotRegistered("x"), NotRegistered),
        (ProtocolError("x"), ProtocolError),
        (NotUpgraded("x"), NotUpgraded),
        (ValueError("x"), ValueError),
        (SessionLost("x"), QuorumError),
    ],
)
def test_errors_arrive_as_the_nearest_class(error, arrives):
    """The message is preserved."""
    found = error_of(failure_of(1, error))

    assert arrives is type(found)
    assert "x" == reason_of(found)


def test_an_unexpected_exception_has_no_code():
    """It is logged where it happened instead."""
    with pytest.raises(LookupError, match="no code"):
        failure_of(1, RuntimeError("x"))


def test_an_unknown_code_is_still_an_error():
    """A newer agent may know more of them."""
    assert QuorumError is type(error_of(Frame(FAILURE, 1, "from-the-future", b"x")))


def test_not_upgraded_keeps_the_code_that_0_10_knows():
    assert "bad-request" == failure_of(1, NotUpgraded("x")).label
