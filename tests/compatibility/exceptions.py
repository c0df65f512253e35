"""The samples of exceptions, for each of the three ways in which one reaches another process.

A command's exception is named by its module and its class, so moving the class changes the wire.
The two protocols give their own errors a code instead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import cbor2

import catalog.errors
import quorum.errors
from catalog import Outcome
from catalog._cluster.rpc import channel
from catalog._cluster.rpc import errors as agent_errors
from catalog._registry.access.rules import RulesError
from catalog._registry.kept_rows import RowHeld
from catalog._registry.transactions import Aborted
from quorum._calls import protocol
from quorum._objects.failures import as_original_type, details_of
from quorum.errors import CommandFailed


class ExceptionSamples(NamedTuple):
    """Exceptions, and the functions that convert one to its bytes on the wire and back."""

    errors: list[Exception]
    encode: Callable[[Exception], bytes]
    decode: Callable[[bytes], Exception]


def decode_client_error(data: bytes) -> Exception:
    try:
        protocol.result_of([1, *cbor2.loads(data)])
    except Exception as error:  # noqa: BLE001 - the caller compares its class
        return error
    raise AssertionError("the reply is a result")


RAISED_BY_COMMANDS = ExceptionSamples(
    [
        catalog.errors.Refused("it has changed", "conflict"),
        RowHeld("key", "rival"),
        RulesError("line 1"),
        quorum.errors.Denied("not yours"),
        Aborted(Outcome(1, ())),
        catalog.errors.NotRegistered("no such service"),
        catalog.errors.TokenNotFound("no such token"),
    ],
    details_of,
    lambda details: as_original_type(CommandFailed("reason", details=details)),
)
CLIENT_ERRORS = ExceptionSamples(
    [kind("reason") for kind in (*protocol._ERRORS.values(), quorum.errors.NotUpgraded)],
    lambda error: cbor2.dumps(protocol.fields_of(error)),
    decode_client_error,
)
AGENT_ERRORS = ExceptionSamples(
    [
        *(kind("reason") for kind in agent_errors.CODES.values()),
        catalog.errors.CallRefused("reason", "conflict"),
        catalog.errors.NotUpgraded("reason"),
    ],
    lambda error: agent_errors.failure_of(1, error).to_bytes(),
    lambda data: agent_errors.error_of(channel.decode(data[channel.LENGTH_BYTES :])),
)

EXCEPTIONS = {
    "command-exceptions": RAISED_BY_COMMANDS,
    "client-errors": CLIENT_ERRORS,
    "catalog-errors": AGENT_ERRORS,
}
"""The samples by the name of their file; see `lines_of`."""


def lines_of(samples: ExceptionSamples) -> list[str]:
    """Return for each exception: its class, the class that the receiver raises, and its bytes."""
    lines = []
    for error in samples.errors:
        data = samples.encode(error)
        received = samples.decode(data)
        lines.append(f"{type(error).__name__} {type(received).__name__} {data.hex()}")
    return lines
