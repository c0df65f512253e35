"""Concurrent writes of a server's own callers travel to the leader in one request.

The route, the call between the servers, the look-up of the token and the wait for Raft cost about
the same for a hundred commands as for one. So a write that begins while others are under way waits
until those have ended, for `GROUP_SECONDS_MAX` at most, and all writes that have waited leave
together as `Writes`. Each still has its own place in the session, its own decision by access
control, its own log entry and its own result.

A group gets one attempt, and only if it can be sent at once. If the group is refused, each write
continues alone as an ordinary `Write`. So elections and invalid commands need no further rules
here. Because a group never waits for a leader or a connection, it also cannot send a write long
after its caller has given up.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Any, ClassVar, Final

import trio
from attrs import define, field, frozen, validators

from catalog.errors import Indeterminate, PermissionDenied, ProtocolError, Unavailable
from catalog.rpc.codec import Encoded, Format, Packed, dumps, unpacked
from catalog.rpc.errors import fault_of, raised
from catalog.rpc.needs import Need
from catalog.rpc.outcome import Applied, Refused
from catalog.rpc.request import CALLER_ADDRESS, Answerer, Handler, Request, request
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.transactions import Batch, Compound, parts_of
from catalog.store.write import (
    AppliedFormat,
    Write,
    is_command_envelope,
    parts_with_needs,
    with_denials,
)
from quorumkit.errors import reason_of

GROUP_SECONDS_MAX: Final = 0.01
"""A write waits up to this time for the previous ones to commit, so that it can share a round."""
GROUP_WRITES_MAX: Final = 128
"""The number of commands in one `Writes`."""
GROUPED_BYTES_MAX: Final = 4096
"""A larger command travels alone. So a full group is smaller than the largest single command."""


@request(Answerer.LEADER, repeatable=False, any_datacenter=False, from_servers=True)
@frozen
class Writes(Request[object]):
    """Append several commands of one sender to the log, each as an entry of its own.

    The result is a list with one item for each command: the answer that a `Write` would have got,
    or the error that it would have raised.

    Raises:
        ProtocolError: one of the commands is invalid, only reads, or is too new for the cluster.
        Refused: the leader's release lacks one of the commands.

    """

    ENDS_IN_TIME: ClassVar[bool] = True

    entries: tuple[Encoded, ...] = field(validator=validators.max_len(GROUP_WRITES_MAX))
    envelopes: tuple[bytes, ...] = field(repr=False)
    """The session's header for each command; see `Write.envelope`."""

    @envelopes.validator
    def _check_envelopes(self, _field: object, envelopes: tuple[bytes, ...]) -> None:
        if len(envelopes) != len(self.entries) or not all(map(is_command_envelope, envelopes)):
            raise ValueError("each entry needs the envelope of a command in a session")

    @property
    def result_type(self) -> Any:
        """See `Request.result_type`."""
        return _AnswersFormat(self.entries)

    def encode_result(self, result: Any) -> bytes:
        """Encode the answers. If they are too large together, the sender asks for each again."""
        try:
            return dumps(result, self.result_type)
        except ProtocolError as error:
            raise Indeterminate(f"the results of a group cannot be sent: {error}") from error

    def parts(self, node: Any) -> Sequence[tuple[object, Sequence[Need]]]:
        """Return the parts of all commands, in order; see `Write.parts`."""
        return [part for entry in self.entries for part in parts_with_needs(node.db, entry)]

    async def answer_denied(
        self, denials: Sequence[PermissionDenied | None], handler: Handler
    ) -> list[Any]:
        """Carry out the commands that are permitted in full, and answer the others with denials."""
        answers: list[Any] = []
        permitted, remaining = [], iter(denials)
        for position, entry in enumerate(self.entries):
            own = list(islice(remaining, len(parts_of(entry.value))))
            if not any(own):
                permitted.append(position)
            is_denied_compound = any(own) and isinstance(entry.value, Compound)
            answers.append(with_denials(Applied(0), own) if is_denied_compound else own[0])
        rest = evolve_unchecked(
            self,
            entries=tuple(self.entries[position] for position in permitted),
            envelopes=tuple(self.envelopes[position] for position in permitted),
        )
        for position, answer in zip(permitted, await handler(rest), strict=True):
            answers[position] = answer
        return answers


@define
class _AnswersFormat(Format):
    """The result of `Writes`. An item is an index, an encoded outcome, or an error."""

    name = "results"
    entries: Sequence[Encoded]

    def unstructure(self, answers: list[Any]) -> Any:
        """See `Format.unstructure`."""
        return list(map(_plain_answer, answers, self.entries))

    def structure(self, plain: Any, *, validate: bool) -> list[Any]:  # noqa: ARG002 - an answer
        """See `Format.structure`."""
        return [_read_answer(*pair) for pair in zip(plain, self.entries, strict=True)]


def _plain_answer(answer: Applied | Packed | Exception, entry: Encoded) -> Any:
    match answer:
        case Applied(refusal=None, parts=(), value=None):
            return answer.index
        case Applied():
            return dumps(answer, AppliedFormat(entry.value))
        case Packed():
            return answer.data
        case _:
            return fault_of(answer)


def _read_answer(plain: Any, entry: Encoded) -> Applied | Packed | Exception:
    if isinstance(plain, int):
        return Applied(plain)
    if isinstance(plain, bytes):
        return Packed(plain, AppliedFormat(entry.value))
    return raised(*plain)


@define(eq=False)
class _GroupedWrite:
    """A write in a group, and the task of its caller."""

    entry: Encoded
    envelope: bytes
    task: trio.lowlevel.Task | None = None
    """The task that sleeps until the answer is there; `None` for the task that sends the group."""
    is_cancelled: bool = False
    answer: Any = None

    def abort(self, _raise_cancel: object) -> trio.lowlevel.Abort:
        """Note a cancellation at once: the group may leave before the cancelled task runs again."""
        self.is_cancelled = True
        return trio.lowlevel.Abort.SUCCEEDED


@define(eq=False)
class _Sender:
    """The unfinished writes that have the same token and come from the same address."""

    unfinished: int = 0
    waiting: int = 0
    """The number of those writes that wait in a group that has not left."""
    group: list[_GroupedWrite] | None = None
    """The group that further writes join."""
    earlier_ended: trio.lowlevel.ParkingLot = field(factory=trio.lowlevel.ParkingLot)
    """The first task of each group waits here until all unfinished writes are `waiting`."""


class WriteGroups:
    """Makes the first attempt at each write, in a group if other writes are under way.

    Args:
        route: sends a `Write`, and holds it while there is no leader.
        at_once: sends `Writes` to the leader without waiting, or else raises `Unavailable`.

    """

    def __init__(self, route: Handler, at_once: Handler) -> None:
        self._route = route
        self._at_once = at_once
        self._senders: dict[tuple[str, str, str], _Sender] = {}

    async def send(self, write: Write, envelope: bytes) -> Any:
        """Return the answer to a write with this envelope, or raise its error."""
        if not self._may_join(write):
            return await self._route(evolve_unchecked(write, envelope=envelope))
        key = write.acl_token, write.forwarded_for, CALLER_ADDRESS.get()
        sender = self._senders.get(key) or self._senders.setdefault(key, _Sender())
        sender.unfinished += 1
        try:
            answer = None
            if sender.unfinished > 1:
                answer = await self._in_group(sender, write, envelope)
            if answer is None:
                return await self._route(evolve_unchecked(write, envelope=envelope))
            if isinstance(answer, Exception):
                raise answer
            return answer
        finally:
            sender.unfinished -= 1
            if not sender.unfinished:
                del self._senders[key]
            elif sender.unfinished <= sender.waiting:
                sender.earlier_ended.unpark_all()

    def _may_join(self, write: Write) -> bool:
        return (
            not write.datacenter
            and len(write.entry.data) <= GROUPED_BYTES_MAX
            and not (write.command is None or write.command.reads_only)
            # Access control may permit a part of a batch, which only `Write` can carry out.
            and not isinstance(write.command, Batch)
        )

    async def _in_group(self, sender: _Sender, write: Write, envelope: bytes) -> Any:
        """Return one item of the result of `Writes`. The first write's task sends the group."""
        own = _GroupedWrite(write.entry, envelope)
        sender.waiting += 1
        if sender.group is not None and len(sender.group) < GROUP_WRITES_MAX:
            sender.group.append(own)
            own.task = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(own.abort)
            return own.answer
        group = sender.group = [own]
        try:
            await _wait_for_earlier_writes(sender, group)
            await self._send_group([one for one in group if not one.is_cancelled], write)
        finally:
            for one in group:
                if one.task is not None and not one.is_cancelled:
                    trio.lowlevel.reschedule(one.task)
        return own.answer

    async def _send_group(self, group: list[_GroupedWrite], first: Write) -> None:
        """Give each write its answer. The writes that get none will be sent alone."""
        if len(group) == 1:
            return
        writes = Writes(
            tuple([one.entry for one in group]),
            tuple([one.envelope for one in group]),
            acl_token=first.acl_token,
            forwarded_for=first.forwarded_for,
        )
        try:
            answers = await self._ask(writes)
        except BaseException:
            # Usually the task that sends the group was cancelled. The other writes are in doubt, so
            # their session repeats them.
            for one in group:
                one.answer = Indeterminate("the group of this write has got no answer")
            raise
        for one, answer in zip(group, answers, strict=True):
            one.answer = answer

    async def _ask(self, writes: Writes) -> Sequence[Any]:
        """Return one answer for each write.

        A refusal may be the fault of a single write, so all get `None`, and are then sent alone.
        """
        try:
            result = await self._at_once(writes)
        except (Unavailable, PermissionDenied, ProtocolError, Refused):
            return [None] * len(writes.entries)
        except Exception as error:  # noqa: BLE001 - each write is repeated, and gets its own error
            return [Indeterminate(reason_of(error)) for _ in writes.entries]
        try:
            answers: list[Any] = unpacked(result)
        except ProtocolError as error:
            return [Indeterminate(f"the results cannot be read: {error}") for _ in writes.entries]
        return answers


async def _wait_for_earlier_writes(sender: _Sender, group: list[_GroupedWrite]) -> None:
    """Let the group grow while earlier writes are under way, and then close it."""
    try:
        with trio.move_on_after(GROUP_SECONDS_MAX):
            await sender.earlier_ended.park()
        await trio.lowlevel.checkpoint_if_cancelled()
    finally:
        sender.waiting -= len(group)
        if sender.group is group:
            sender.group = None
