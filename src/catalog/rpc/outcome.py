"""The outcome of a command, and the refusals of commands and queries."""

from __future__ import annotations

import enum
from typing import Any

from attrs import frozen

from catalog.errors import CatalogError
from catalog.rpc.needs import Caller
from catalog.rpc.unchecked import evolve_unchecked


class Refusal(enum.StrEnum):
    """The codes of refusals that concern no single feature. Features have further codes."""

    REFUSED = "refused"
    """The command gave no other code."""
    CONFLICT = "conflict"
    """The modify index differs from the expected one, or an expectation of a transaction failed."""
    ID_TAKEN = "id or name taken"
    """Another row has this ID or name."""
    DENIED = "permission denied"
    """The caller's token lacks a permission for this part of a command."""
    TOO_LARGE = "too large"
    """A transaction would return more than one response can hold."""
    TOO_NEW = "too new"
    """The command uses something of a release that not all servers run yet."""
    MALFORMED = "malformed"
    """A snapshot cannot be restored."""
    FAILED = "failed"
    """The command raised an exception other than `Refuse`; it was undone."""


def refusal_code(text: str) -> str:
    """Return the member of `Refusal` with this text, or else the plain text."""
    try:
        return Refusal(text)
    except ValueError:
        return str(text)


@frozen
class Applied:
    """The outcome of a command."""

    index: int
    """The log index of the command. Reads at this index or later see its effect."""
    refusal: str | None = None
    """The code of the refusal, such as "conflict"; `None` if the command was carried out."""
    detail: str = ""
    """An explanation of the refusal for people, with advice."""
    parts: tuple[Applied, ...] = ()
    """One outcome for each command of a batch or step of a transaction. `refusal` is then the first
    one of them. A batch has carried out the others, a transaction has changed nothing."""
    value: Any = None
    """What the command's `apply` returned."""

    @property
    def ok(self) -> bool:
        """True if the command was carried out, or needed no change."""
        return self.refusal is None

    @property
    def values(self) -> tuple[Any, ...]:
        """The rows that the command returned, whether these are none, one or several."""
        if self.value is None:
            return ()
        return self.value if isinstance(self.value, tuple) else (self.value,)

    def result(self) -> Any:
        """Return the value, or the values of all parts; raise `Refused` if there is a refusal."""
        if self.refusal is not None:
            raise Refused(self)
        return tuple(part.value for part in self.parts) if self.parts else self.value

    def visible_to(self, caller: Caller) -> Applied:
        """See `Caller.visible`."""
        if self.value is None and not self.parts:
            return self
        return evolve_unchecked(
            self, value=caller.visible(self.value), parts=caller.visible(self.parts)
        )


class Refused(CatalogError):
    """A command or a query has raised `Refuse`; see `applied.refusal` for the reason.

    The refusal is final and the same on every replica. The state is unchanged, except for the parts
    of a batch that say `ok`. Read the state before you retry: the same command is refused again
    until the cause has changed.
    """

    def __init__(self, applied: Applied) -> None:
        super().__init__(applied.detail)
        self.applied = applied
