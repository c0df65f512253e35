"""The request that carries a command to the leader, and the encoding of commands and results.

A command is encoded once, by its sender, and is forwarded as it is. Only the sender and
the servers need its class: the agents in between pass on the bytes of both command and result.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import repeat
from typing import Any, ClassVar, Final

from attrs import define, field, frozen

from catalog.errors import AppliedWithoutResult, PermissionDenied, ProtocolError
from catalog.rpc.codec import (
    COMMAND_BYTES_MAX,
    SENDER,
    Encoded,
    Format,
    dumps,
    structure,
    structure_answer,
    unpacked,
    unstructure,
    unstructure_request,
)
from catalog.rpc.needs import Need
from catalog.rpc.outcome import Applied, Refusal, refusal_code
from catalog.rpc.request import Answerer, Handler, Request, request
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.command import Command, tag_of
from catalog.store.transactions import BATCH_COMMANDS_MAX, Batch, Compound, Transaction, parts_of
from quorum.machine.session_requests import HEADER_BYTES, open_request, parse
from quorum.machine.session_requests import Request as SessionRequest
from quorum.objects.active_schema import UNTIL_ALL, ActiveSchema
from quorum.objects.translation import Untranslatable

COMPOUNDS: Mapping[str, type[Compound]] = {tag_of(kind): kind for kind in (Batch, Transaction)}


class TooNew(ProtocolError):
    """A command uses something that this server or the recorded schemas lack."""


class CommandFormat(Format):
    """The format of log entries: a map with the fields of a command and its tag.

    Args:
        kinds: the commands that can be decoded, by tag. Encoding needs none.
        active: the schemas in which the log is written; `None` for a request.

    """

    name = "command"

    def __init__(
        self, kinds: Mapping[str, type[Command[Any]]], active: ActiveSchema | None = None
    ) -> None:
        self._kinds, self._active = kinds, active

    def unstructure(self, command: Command[Any]) -> Any:
        """See `Format.unstructure`."""
        if not isinstance(command, Compound):
            return self._tagged(command)
        return {
            command.FIELD: list(map(self._tagged, command.parts)),
            "type": tag_of(type(command)),
        }

    def structure(self, plain: Any, *, validate: bool) -> Command[Any]:
        """See `Format.structure`."""
        tag = _pop_tag(plain)
        if (kind := COMPOUNDS.get(tag)) is None:
            return self._single(tag, plain, validate=validate)
        parts = plain.pop(kind.FIELD)
        if plain or not isinstance(parts, list):
            raise TypeError(f"a {tag} has only an array of {kind.FIELD}")
        # Check the number before decoding each part.
        if validate and not 0 < len(parts) <= BATCH_COMMANDS_MAX:
            raise ValueError(f"{len(parts)} {kind.FIELD}; a {tag} has 1 to {BATCH_COMMANDS_MAX}")
        commands = tuple([self._single(_pop_tag(one), one, validate=validate) for one in parts])
        return evolve_unchecked(object.__new__(kind), **{kind.FIELD: commands})

    def _tagged(self, command: Command[Any]) -> Any:
        """Return a command's fields, with its tag as "type", or as "@type" if that is taken."""
        active = self._active
        plain = unstructure_request(command) if active is None else _recorded(command, active)
        plain["@type" if "type" in plain else "type"] = tag_of(type(command))
        return plain

    def _single(self, tag: str, plain: Any, *, validate: bool) -> Command[Any]:
        kind = self._kinds.get(tag)
        if kind is None:
            raise TooNew(f"none of this server's features lists the command {tag[:80]!r}")
        if self._active is not None and SENDER not in plain:
            plain = self._active.read(tag, plain)
        command: Command[Any] = structure(plain, kind, validate=validate)
        return command


def _recorded(command: Command[Any], active: ActiveSchema) -> Any:
    """Return the fields of a command in the recorded schema, or raise `TooNew`."""
    name, tag = type(command).__name__, tag_of(type(command))
    if tag not in active:
        raise TooNew(f"{name} is new in this release; {UNTIL_ALL}")
    try:
        translated = active.write(tag, unstructure(command))
    except Untranslatable as error:
        raise TooNew(f"{error} for {name} is new in this release; {UNTIL_ALL}") from None
    is_self_described = not active.is_own and tag in active.self_described
    return unstructure_request(command) if is_self_described else translated


def _pop_tag(plain: Any) -> Any:
    return plain.pop("@type" if "@type" in plain else "type")


_FOR_ENCODING = CommandFormat({})


def encode(command: Command[Any]) -> bytes:
    """Return a command as the payload of a log entry; raise `ProtocolError` if it is too large."""
    return dumps(command, _FOR_ENCODING, bytes_max=COMMAND_BYTES_MAX)


OPEN_SESSION: Final = open_request(0)
"""The envelope with which a `Write` asks to open a session. The leader chooses its ID."""


@frozen
class Opened(Applied):
    """The answer to `OPEN_SESSION`. The command was permitted, and was not yet applied."""

    session: tuple[int, ...] = ()
    """The ID, the time to live and the window of the new session."""


def outcome_of(answer: Any) -> Applied:
    """Decode the answer to a `Write`; raise `AppliedWithoutResult` if that is impossible."""
    try:
        applied: Applied = unpacked(answer)
    except ProtocolError as error:
        raise AppliedWithoutResult(f"the result cannot be read: {error}") from error
    return applied


@define
class AppliedFormat(Format):
    """The format of `Applied`, whose values have the types that the command declares."""

    name = "result"
    command: Command[Any] | None
    """`None` at an agent that only forwards the command."""
    active: ActiveSchema | None = None
    """The schemas in which sessions keep the result, so that all releases keep the same bytes."""

    def unstructure(self, applied: Applied) -> Any:
        """See `Format.unstructure`."""
        if isinstance(applied, Opened):
            return {"session": applied.session}
        return _plain_outcome(applied, self.command, self.active)

    def structure(self, plain: Any, *, validate: bool) -> Applied:  # noqa: ARG002 - an answer
        """See `Format.structure`."""
        if isinstance(plain, dict):
            return Opened(0, session=tuple(plain["session"]))
        return _read_outcome(plain, self.command)


def _plain_outcome(
    applied: Applied, command: Command[Any] | None, active: ActiveSchema | None
) -> Any:
    value, parts = applied.value, []
    if value is not None:
        value = unstructure(value, Any if command is None else command.RESULT)
        if active is not None and not active.is_own:
            value = active.write_result(tag_of(type(command)), value)
    if applied.parts:
        parts = list(map(_plain_outcome, applied.parts, _parts_if_known(command), repeat(active)))
    return [applied.index, applied.refusal, applied.detail, parts, value]


def _read_outcome(plain: Any, command: Command[Any] | None) -> Applied:
    index, refusal, detail, parts, value = plain
    if value is not None:
        value = structure_answer(value, Any if command is None else command.RESULT)
    if parts:
        if command is not None and len(parts) != len(parts_of(command)):
            raise ValueError("the token permitted other parts when the batch was first sent")
        parts = map(_read_outcome, parts, _parts_if_known(command))
    return Applied(index, refusal and refusal_code(refusal), detail, tuple(parts), value)


def _parts_if_known(command: Command[Any] | None) -> Iterable[Command[Any] | None]:
    return repeat(None) if command is None else parts_of(command)


def _encoded(command: Command[Any] | Encoded) -> Encoded:
    return command if isinstance(command, Encoded) else Encoded(encode(command), command)


def is_command_envelope(envelope: bytes) -> bool:
    """Return whether these bytes are the header of a command in a session, and nothing more."""
    return len(envelope) == HEADER_BYTES and parse(envelope)[0] is SessionRequest.COMMAND


def parts_with_needs(db: Any, entry: Encoded) -> list[tuple[object, Sequence[Need]]]:
    """Return the command, or each part of a batch or transaction, with its permissions."""
    parts = parts_of(db.command_of(entry))
    return [(one, tuple(one.needs_after(db, parts[:at]))) for at, one in enumerate(parts)]


def _check_envelope(_request: object, _field: object, envelope: bytes) -> None:
    """Refuse anything but a header: further bytes would enter the log without any check."""
    if envelope not in (b"", OPEN_SESSION) and not is_command_envelope(envelope):
        raise ValueError("the envelope is not that of a command in a session")


@request(Answerer.LEADER, repeatable=False)
@frozen
class Write(Request[Applied]):
    """Append a command to the log. The result may be a refusal: see `Applied.ok`.

    Raises:
        ProtocolError: the command is invalid, or too large for a log entry.
        Refused: the leader's release lacks the command, or something in it.

    """

    __match_args__ = ("command",)
    ENDS_IN_TIME: ClassVar[bool] = True

    entry: Encoded = field(converter=_encoded)
    envelope: bytes = field(default=b"", kw_only=True, repr=False, validator=_check_envelope)
    """The session's header, with its ID and the sequence number; `catalog.store.writer` sets it."""

    @property
    def command(self) -> Any:
        """The command; in a received request, `None` until the store has decoded it."""
        return self.entry.value

    @property
    def result_type(self) -> Any:
        """See `Request.result_type`."""
        return AppliedFormat(self.command)

    def parts(self, node: Any) -> Sequence[tuple[object, Sequence[Need]]]:
        """See `parts_with_needs`."""
        return parts_with_needs(node.db, self.entry)

    async def answer_denied(
        self, denials: Sequence[PermissionDenied | None], handler: Handler
    ) -> Applied:
        """Carry out the permitted commands of a batch, and nothing of a transaction."""
        command, done = self.command, Applied(0)
        if not isinstance(command, Compound):
            raise next(one for one in denials if one is not None)
        if isinstance(command, Batch) and not all(denials):
            rest = [one for one, error in zip(command.commands, denials, strict=True) if not error]
            done = await handler(evolve_unchecked(self, entry=Write(Batch(rest)).entry))
            if isinstance(done, Opened):
                return done
        return with_denials(done, denials)


def with_denials(done: Applied, denials: Sequence[PermissionDenied | None]) -> Applied:
    """Return the outcome of a batch or a transaction; `done` is that of its permitted parts."""
    # If the permitted commands were refused together, their outcome has no parts. Each of them
    # then gets that outcome.
    answers, otherwise = iter(done.parts), evolve_unchecked(done, parts=())
    parts = tuple(
        next(answers, otherwise)
        if error is None
        else Applied(done.index, Refusal.DENIED, str(error))
        for error in denials
    )
    first = next(part for part in parts if not part.ok)
    return Applied(done.index, first.refusal, first.detail, parts)
