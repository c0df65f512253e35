"""The tree of exceptions."""

from __future__ import annotations

from catalog.errors import CallRefused, NotRegistered, ProtocolError, QuorumError, Refusal, Refused


def test_all_errors_share_one_base_class() -> None:
    """Whatever a call raises on purpose is a QuorumError."""
    for error in (NotRegistered, ProtocolError, CallRefused):
        assert issubclass(error, QuorumError)


def test_a_refused_command_carries_its_answer() -> None:
    """The exception has the reason for people, and the code for programs."""
    refused = Refused("key 'k' is at index 3", Refusal.CONFLICT)

    assert ("key 'k' is at index 3", "conflict") == (str(refused), refused.code)
