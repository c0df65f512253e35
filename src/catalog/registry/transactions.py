"""Batches and transactions: several commands in one log entry.

The commands are carried out in order, and each sees the effects of earlier ones. Readers see the
effects of none of them, or of all.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable
from typing import Any, ClassVar, Final, Protocol

from attrs import field, frozen

from catalog.unchecked import evolve_unchecked
from catalog.store.command import Applied, Command, Refusal

BATCH_COMMANDS_MAX: Final = 128
"""The number of commands in a batch, or steps in a transaction; as in Consul."""
RESULT_BYTES_MAX: Final = 4 * 1024 * 1024  # part of the replicated behaviour: it must not change
"""The size limit for the results of one entry.

The read that exceeds it still succeeds, and later reads fail. So a transaction with many reads
cannot make an arbitrarily large result.
"""


def _tuple(value: Iterable[Command[Any]]) -> tuple[Command[Any], ...]:
    return tuple(value)


class Executor(Protocol):
    """The part of the store with which a batch or a transaction carries out its commands."""

    applied: int
    in_transaction: bool

    def attempt(self, command: Command[Any]) -> Applied:
        """Carry out a single command with its triggers. If it is refused, undo its changes."""

    def undo(self) -> None:
        """Undo the current entry."""


class Compound(Command[tuple[Any, ...]]):
    """A command that consists of others. Its result has the results of all of them."""

    __slots__ = ()

    FIELD: ClassVar[str]
    """The name of the field with the parts."""

    def __attrs_post_init__(self) -> None:
        whole, count = f"a {type(self).__name__.lower()}", len(self.parts)
        if not 0 < count <= BATCH_COMMANDS_MAX:
            raise ValueError(f"{whole} has 1 to {BATCH_COMMANDS_MAX} {self.FIELD}, not {count}")
        for one in self.parts:
            if not isinstance(one, Command) or isinstance(one, Compound):
                raise TypeError(f"{whole} cannot contain {one!r}, only single commands")

    @property
    def parts(self) -> tuple[Command[Any], ...]:
        """The commands, in order."""
        parts: tuple[Command[Any], ...] = getattr(self, self.FIELD)
        return parts

    @property
    def reads_only(self) -> bool:  # type: ignore[override]
        """True if no part changes anything."""
        return all(one.reads_only for one in self.parts)

    @abstractmethod
    def run(self, db: Executor) -> Applied:
        """Carry out the parts, and return the outcome."""

    def attempt_all(self, db: Executor) -> tuple[Applied, ...]:
        """Try each part, also after a refusal, so that the caller learns of all problems."""
        outcomes, size = [], 0
        for command in self.parts:
            if size > RESULT_BYTES_MAX and command.reads_only:
                text = f"a transaction returns at most {RESULT_BYTES_MAX} bytes"
                outcome = Applied(db.applied, Refusal.TOO_LARGE, text)
            else:
                outcome = db.attempt(command)
            if outcome.value is not None:
                size += command.result_bytes(outcome.value)
            outcomes.append(outcome)
        return tuple(outcomes)


@frozen
class Batch(Compound):
    """Several independent commands. A refused one neither undoes nor stops the others."""

    FIELD: ClassVar[str] = "commands"

    commands: tuple[Command[Any], ...] = field(converter=_tuple)

    def run(self, db: Executor) -> Applied:
        """See `Compound.run`."""
        parts = self.attempt_all(db)
        for number, part in enumerate(parts, 1):
            if not part.ok:
                detail = f"command {number} of {len(parts)}: {part.detail}"
                return Applied(db.applied, part.refusal, detail, parts)
        return Applied(db.applied, parts=parts)


@frozen
class Transaction(Compound):
    """Several commands that are all carried out, or none of them."""

    FIELD: ClassVar[str] = "steps"

    steps: tuple[Command[Any], ...] = field(converter=_tuple)

    def run(self, db: Executor) -> Applied:
        """See `Compound.run`."""
        db.in_transaction = True
        try:
            parts = self.attempt_all(db)
        finally:
            db.in_transaction = False
        for number, part in enumerate(parts, 1):
            if not part.ok:
                db.undo()
                step = f"step {number} of {len(parts)}"
                return Applied(
                    db.applied,
                    part.refusal,
                    f"{step}: {part.detail}; nothing of the transaction was done",
                    tuple(evolve_unchecked(one, value=None) for one in parts),
                )
        return Applied(db.applied, parts=parts)


def parts_of(command: Command[Any]) -> tuple[Command[Any], ...]:
    """Return the parts of a batch or transaction, or else the command itself."""
    return command.parts if isinstance(command, Compound) else (command,)


def batches(commands: Iterable[Command[Any]]) -> tuple[Command[Any], ...]:
    """Return these commands, in order, in as few log entries as the limit permits."""
    todo = tuple(commands)
    runs = [todo[at : at + BATCH_COMMANDS_MAX] for at in range(0, len(todo), BATCH_COMMANDS_MAX)]
    return tuple(run[0] if len(run) == 1 else Batch(run) for run in runs)
