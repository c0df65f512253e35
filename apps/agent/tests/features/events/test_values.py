"""User events as values."""

from __future__ import annotations

import cbor2
import pytest
from hypothesis import given
from hypothesis import strategies as st

from catalog.errors import ProtocolError
from catalog_agent.features.events import Event

ID = "00000000-0000-0007-0000-000000000002"


def test_an_event_round_trips():
    """Gossip carries its name and clock outside the payload."""
    event = Event(ID, "deploy", b"\0", "n", "web", "blue", 7)

    assert event == Event.from_payload("deploy", event.to_payload(), 7)


@pytest.mark.parametrize(
    "nonsense",
    [
        {"name": ""},
        {"name": "a\n"},
        {"name": "a", "node": "("},
        {"name": "a", "service": "(?=a)"},
        {"name": "a", "tag": "blue"},
    ],
)
def test_constructors_refuse_invalid_values(nonsense):
    """This includes invalid patterns and those that would be too slow."""
    with pytest.raises(ValueError, match=r"\w"):
        Event(ID, **nonsense)


@given(st.binary() | st.just(cbor2.dumps([ID, b"", "(", "", ""])))
def test_an_invalid_event_is_refused(payload):
    """Any member can send it, so all invalid data raises the same error."""
    with pytest.raises(ProtocolError):
        Event.from_payload("deploy", payload, 0)
