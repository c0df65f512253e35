"""Requests that change the catalog."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import field, frozen

from catalog.features.acl.commands import needs_of_command
from catalog.rpc.codec import EncodedCommand, encode
from catalog.rpc.needs import Facts, Need, Needs
from catalog.rpc.request import Answerer, Request, request
from catalog.values.commands import Command
from catalog.values.results import Applied


def _encoded(command: Command | EncodedCommand) -> EncodedCommand:
    if isinstance(command, EncodedCommand):
        return command
    return EncodedCommand(encode(command), command)


def _needs_to_write(request: Write, facts: Facts) -> Iterator[Need]:
    return needs_of_command(request.command, facts)


@request(Answerer.LEADER, repeatable=False, needs=Needs(_needs_to_write))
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
