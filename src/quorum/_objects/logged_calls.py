"""Decodes the calls in a log entry for display, without the replicated class."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import cbor2

from quorum._machine.session_requests import without_envelope
from quorum._objects.batch_format import split_calls


def calls_in(payload: bytes) -> list[tuple[str, dict[str, Any]]]:
    """Return the name and the stored arguments of each call in a command, without its caller."""
    command = without_envelope(payload)
    if batch := split_calls(command):
        return [call for item in batch for call in calls_in(item)]
    with suppress(cbor2.CBORDecodeError):  # a low-level state machine's bytes may be anything
        match cbor2.loads(command):
            case [str(name), dict(arguments), *_]:
                return [(name, arguments)]
            case [str(_caller), bytes(call)]:
                return calls_in(call)
    return []
