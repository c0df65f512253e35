"""Requests that change the catalog."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import field, frozen

from catalog.features.acl.commands import needs_of_command
from catalog.limits import check_name
from catalog.rpc.codec import EncodedCommand, encode
from catalog.rpc.needs import WRITE, Facts, Need, Needs
from catalog.rpc.request import Answerer, Request, request
from catalog.values.commands import Command
from catalog.values.model import Session
from catalog.values.results import Applied


def _encoded(command: Command | EncodedCommand) -> EncodedCommand:
    if isinstance(command, EncodedCommand):
        return command
    return EncodedCommand(encode(command), command)


def _needs_to_write(request: Write, facts: Facts) -> Iterator[Need]:
    return needs_of_command(request.command, facts)


def _needs_to_renew(request: RenewSession, facts: Facts) -> tuple[Need, ...]:
    node = facts.session(request.session)
    return () if node is None else (Need("session", WRITE, node),)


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


@request(Answerer.LEADER, needs=Needs(_needs_to_renew))
@frozen
class RenewSession(Request[Session | None]):
    """Keep a session alive for another TTL; `None`: the session has ended.

    Only the leader can answer, because it counts the time.
    """

    session: str = field(validator=check_name)
