"""Describes the application's code in a state machine, for checking a replay after an edit."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from attrs import frozen

from quorum._core.messages import Entry, Kind, NodeId
from quorum._machine.session_requests import MAGIC, Request, without_envelope
from quorum._machine.sessions import Sessions
from quorum._machine.state_machine import OnDisk, StateMachine
from quorum.errors import MachineTooOld


class UnreadableCall(MachineTooOld):
    """The log has a call that this release cannot apply. The leader's state can replace it."""

    @classmethod
    def with_reason(cls, reason: str) -> UnreadableCall:
        """Return the error. `reason` goes to the log, so it must quote no argument."""
        return cls(
            f"{reason}. This server keeps its data, and needs the state of a leader that has "
            f"applied the call. If there is none, run the release that has it once, and stop that "
            f"cleanly, so that the server saves its state and needs the call no more"
        )


@frozen
class CommandCode:
    """The identity of the application's code, and the test of which log entries run it."""

    identity: int
    """See `quorum._machine.code_identity`."""
    is_called_by: Callable[[bytes], bool]
    """Returns False for an encoded command that calls only the library, such as a `Lock`."""
    names_in: Callable[[bytes], list[str]]
    """Returns the name of each call in an encoded command, or nothing if it is invalid."""
    has_triggers: bool = False
    """True if the library's commands can run the application's code, too."""
    schemas: bytes = b""
    """Describes the commands for the other members; see `quorum._core.extensions.schemas`."""
    on_member_schemas: Callable[[Mapping[NodeId, bytes]], None] = lambda _: None
    """Called with the `schemas` of the members whose schemas differ, whenever they change."""
    is_stable: bool = True
    """False if the identity is random, because the code has neither files nor a `__release__`."""
    follows_library_version: bool = False
    """True for a class that is released with quorumkit, so that an upgrade is no edit."""

    def runs_in(self, entry: Entry) -> bool:
        """Return whether this entry may run the application's code."""
        if entry.kind != Kind.COMMAND:
            return entry.kind == Kind.VERSION
        payload = entry.payload
        if payload.startswith(MAGIC) and not payload.startswith(MAGIC + bytes([Request.COMMAND])):
            return False  # it only opens, renews or closes a session
        return self.has_triggers or self.is_called_by(without_envelope(payload))


def command_code_of(machine: StateMachine) -> CommandCode | None:
    """Return the code of a replicated class.

    Return None for any other machine. Its author decides what happens to old commands.
    """
    if isinstance(machine, OnDisk):
        return None
    inner = machine.machine if isinstance(machine, Sessions) else machine
    return getattr(inner, "command_code", None)
