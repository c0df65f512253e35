"""The client protocol. Each frame holds one message, a CBOR list of plain values.

    request  [number, operation, argument, ...]
    reply    [number, None, result]  or  [number, name of the error, its text]

The reply for `CommandFailed` carries its details as a fourth value. All other
errors end with a code and its argument (`quorumkit._error_codes`), both of which may be empty.

A batch of calls is answered by a list of `[position, answer]`. Some of these may come before the
reply, as `[number, "part", answers]`. An answer is bytes, or an error as in a reply but without the
number, or None if the call was left out and must be retried on its own.

Each operator request carries the client's token, which may be empty. A call contains its own.

A watch is `[number, "watch", call, digest of the last answer, whether to wait, retry mark]`.
The number of the watch and the place of its rows may follow. Then the answer may
be a patch for the last one (`quorum._objects.rows`). The call of a read asks for the same as
`WITH_BASE` and `[call, digest of the last answer, place of the rows]`.

A client that abandons a watch sends `[another number, "cancel", number]`, and ignores any reply to
either request.

A reply may be preceded by `[0, "busy", milliseconds]`: the time for which the server has worked
since its last such report (`work_reports`).

Replies may arrive in any order. The first request is `hello`; `service` lists the other operations.
With it, both ends offer their versions (`quorumkit._net.versions`). Later releases may add values:

    request  [0, "hello", oldest, newest, ...]
    result   [oldest, newest, members, the server's name, its leader, whether it has capacity,
              its release, why it is not ready, the voters that it does not reach,
              why its state is not saved, its library versions, its release of quorumkit, ...]

A repeated `hello` adds the numbers of writes and of reads that the client has refused meanwhile.

The leader is None if the server is behind. A client moves to the leader only if the leader has
spare capacity; see `LEADER_CLIENTS_MAX`.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import Any, Final

import cbor2

from quorum import errors
from quorum._machine.state_machine import ServerTraceback
from quorum.net._framing import BODY_BYTES_MAX, frame
from quorumkit._error_codes import ErrorCode, code_and_argument, with_code
from quorumkit._errors import reason_of
from quorumkit._net.strict_cbor import load_strict
from quorumkit._net.versions import Versions, negotiate

TIMEOUT: Final = 15.0
"""The default timeout of a call in seconds."""

VERSIONS: Final = Versions(4, 4)

RESEND_ALONE: Final = None
"""The answer to a call that the server has left out of its batch, and wants in one of its own."""

POLL_AGAIN: Final = None
"""The result of a watch whose client has the query's current result already."""

WITH_BASE: Final = b"\x1e"
"""The prefix of a read call that accepts a patch. It is invalid CBOR, and therefore unambiguous."""

UNCHANGED: Final = b"\x1f"
"""The answer to a `WITH_BASE` call if the client already has the result. Also invalid CBOR."""

POLL_SECONDS: Final = 5.0
"""While watches wait, their server passes a read barrier this often. If that fails, so do they, and
their clients go elsewhere."""

LONG_POLL_SECONDS: Final = 60.0
"""A server answers a waiting watch after this time, even if nothing has changed."""

RETRY_MARK: Final = b"retry:"
"""Marks a read or watch whose query may have stopped the server of an earlier attempt.

Any other has an empty mark. A client of 0.11 appends 16 random bytes to both, which servers ignore.
"""

SLOW_QUERY: Final = "a slow query keeps this server from applying commands"
"""If a server rejects a query with this reason, its next attempt carries `RETRY_MARK`."""

AGE: Final = Struct(">d")
"""The prefix of each answer to a stale read (`look`): the age of the state, in seconds."""

NO_RELEASE: Final = "-"
"""The release in the handshake of a server that has no replicated object."""

PART: Final = "part"
BUSY: Final = "busy"

SHOW: Final = "~show"
"""The name under which a client reads `as_json.select`. No method has such a name."""

_ERRORS: Final[dict[str, type[Exception]]] = {
    kind.__name__: kind
    for kind in (
        errors.AppliedWithoutResult,
        errors.ChangeRefused,
        errors.CommandFailed,
        errors.ConfigError,
        errors.Denied,
        errors.Indeterminate,
        errors.MachineTooOld,
        errors.Overloaded,
        errors.SessionExpired,
        errors.SnapshotFailed,
        errors.Unavailable,
        TypeError,
        ValueError,
    )
}


def pack(*fields: object) -> bytes:
    """Return the frame of a message; raise ValueError if it is too large."""
    body = cbor2.dumps(fields)
    if len(body) > BODY_BYTES_MAX:
        error = ValueError(
            f"the request or its reply cannot be sent, it takes more than {BODY_BYTES_MAX} bytes: "
            f"write or read smaller parts"
        )
        raise with_code(error, ErrorCode.TOO_LARGE)
    return frame(body)


def unpack(body: bytes) -> list[Any]:
    """Return the fields of a message, which begin with its number, or raise `ProtocolError`."""
    try:
        fields = load_strict(body)
    except cbor2.CBORDecodeError as error:
        raise errors.ProtocolError(f"a malformed message: {error}") from None
    # On the path of each call, types are compared by hand. A `match` takes ten times as long.
    if type(fields) is list and fields and type(fields[0]) is int and 0 <= fields[0] < 1 << 64:
        return fields
    raise errors.ProtocolError("a message has no valid number; its sender may need an upgrade")


def pack_error(number: int, error: Exception) -> bytes:
    """Return the reply to a request that failed."""
    return pack(number, *fields_of(error))


def fields_of(error: Exception) -> list[Any]:
    """Encode an error. Unknown classes become `Indeterminate`, because the outcome is unknown."""
    if isinstance(error, errors.ServerRemoved):
        error = errors.Unavailable(reason_of(error))
    names = (name for name, kind in _ERRORS.items() if isinstance(error, kind))
    text = reason_of(error)[:4096].encode(errors="replace").decode()
    if isinstance(error, errors.CommandFailed):
        return ["CommandFailed", text, details_for_client(error)]
    return [next(names, "Indeterminate"), text, *code_and_argument(error)]


def details_for_client(failed: errors.CommandFailed) -> bytes:
    """Return the details, and the traceback as a second CBOR value."""
    if failed.details and isinstance(failed.__cause__, ServerTraceback):
        return failed.details + cbor2.dumps(str(failed.__cause__))
    return failed.details


def result_of(reply: list[Any]) -> Any:
    """Return the result in a reply, or raise the error in it."""
    match reply:
        case [_, None, result]:
            return result
        case _:
            raise _error_of(reply[1:])


def busy_seconds_of(message: list[Any]) -> float:
    """Return the work that a server reports; 0 for any other message."""
    match message:
        case [0, "busy", int(milliseconds), *_] if 0 < milliseconds < 1 << 64:
            return milliseconds / 1000
        case _:
            return 0.0


def answers_of(answers: object, count: int) -> Iterator[tuple[int, bytes | Exception | None]]:
    """Decode the answers to a batch of `count` calls. Skip those with an invalid position."""
    for pair in answers if type(answers) is list else ():
        if type(pair) is list and len(pair) == 2 and type(pair[0]) is int and 0 <= pair[0] < count:
            position, answer = pair
            is_error = answer is not None and type(answer) is not bytes
            yield position, _error_of(answer) if is_error else answer


def _error_of(fields: object) -> Exception:
    match fields:
        case ["CommandFailed", str(text), bytes(details)]:
            return errors.CommandFailed(text, details=details)
        case [str(name), str(text), str(code), str(argument)] if name in _ERRORS:
            kind = errors.NotUpgraded if code == ErrorCode.NOT_UPGRADED else _ERRORS[name]
            return with_code(kind(text), code, argument)
        case _:
            return errors.Indeterminate("the reply is malformed")


def negotiate_version(*, client: Versions, server: Versions) -> int:
    """Return the version that a client and a server use; raise `ConfigError` if there is none."""
    return negotiate(
        server,
        client,
        protocol="client",
        our_name="the server",
        their_name="the client",
        error=errors.ConfigError,
    )
