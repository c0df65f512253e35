"""Requests that change the catalog."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import field, frozen

from catalog.errors import PermissionDenied
from catalog.features.acl.commands import needs_of_steps
from catalog.rpc.codec import EncodedCommand, encode
from catalog.rpc.needs import Need
from catalog.rpc.request import Answerer, Handler, Request, request
from catalog.unchecked import replaced
from catalog.values.commands import Batch, Command, Transaction
from catalog.values.results import Applied, Refusal


def _encoded(command: Command | EncodedCommand) -> EncodedCommand:
    if isinstance(command, EncodedCommand):
        return command
    return EncodedCommand(encode(command), command)


@request(Answerer.LEADER, repeatable=False)
@frozen
class Write(Request[Applied]):
    """Append a command to the log. The result may be a refusal: see `Applied.ok`.

    Raises:
        ProtocolError: the command is too large for a log entry.

    """

    __match_args__ = ("command",)

    entry: EncodedCommand = field(converter=_encoded)

    @property
    def command(self) -> Command:
        """The command itself."""
        return self.entry.command

    def parts(self, node: Any) -> Sequence[tuple[object, Sequence[Need]]]:
        """Return the command, or each step of a batch or transaction, with its permissions."""
        match self.command:
            case Batch(steps) | Transaction(steps):
                pass
            case command:
                steps = (command,)
        return tuple(zip(steps, needs_of_steps(steps, node), strict=True))

    async def answer_denied(
        self, denials: Sequence[PermissionDenied | None], handler: Handler
    ) -> Applied:
        """Carry out the permitted commands of a batch, and nothing of a transaction."""
        command, done = self.command, Applied(0)
        if not isinstance(command, Batch | Transaction):
            raise next(one for one in denials if one is not None)
        if isinstance(command, Batch) and not all(denials):
            rest = [one for one, error in zip(command.commands, denials, strict=True) if not error]
            done = await handler(replaced(self, entry=Write(Batch(rest)).entry))
        answers = iter(done.parts)
        parts = tuple(
            next(answers, Applied(done.index))
            if error is None
            else Applied(done.index, Refusal.DENIED, str(error))
            for error in denials
        )
        first = next(part for part in parts if not part.ok)
        return Applied(done.index, first.refusal, first.detail, parts)
