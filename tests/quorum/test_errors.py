"""Errors go through queues and process pools, where they are pickled."""

from __future__ import annotations

import pickle

import pytest

from quorum import Indeterminate
from quorum.errors import NotLeader, SessionExpired


@pytest.mark.parametrize(
    "error",
    [
        NotLeader("bob"),
        NotLeader(None),
        SessionExpired("over", never_happened=True),
        Indeterminate("who knows"),
    ],
)
def test_an_error_survives_pickling(error):
    """Pickling keeps the message and the attributes."""
    arrived = pickle.loads(pickle.dumps(error))
    assert (type(error), str(error), vars(error)) == (type(arrived), str(arrived), vars(arrived))
