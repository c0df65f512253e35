"""The status of each error."""

from __future__ import annotations

import pytest

from catalog.errors import (
    Indeterminate,
    NoLeader,
    NoServers,
    NotRegistered,
    Overloaded,
    ProtocolError,
    Refusal,
    Refused,
)
from catalog_agent.http.errors import http_error_of


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (NoLeader("x"), 500),
        (NoServers("x"), 500),
        (Overloaded("x"), 503),
        (Indeterminate("x"), 500),
        (NotRegistered("x"), 404),
        (ProtocolError("x"), 500),
        (Refused("x"), 500),
        (Refused("x", Refusal.DENIED), 403),
        (ValueError("x"), 400),
        (TypeError("x"), 400),
    ],
)
def test_each_error_has_a_status(error, status):
    """It is the status of the same error in Consul."""
    assert status == http_error_of(error).status


def test_a_missing_leader_has_consuls_text():
    """Clients compare it."""
    assert "No cluster leader" == http_error_of(NoLeader("too few servers")).text
