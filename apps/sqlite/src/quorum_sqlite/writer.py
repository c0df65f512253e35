"""The write transactions of one server: whose turn it is, and the way of their pages into the log.

Any server runs its own transactions. A writer waits until its server is first in the replicated
queue. It starts from the pages that earlier local writers have sent, although those are not yet
committed. All who commit while an entry is under way share the next one (group commit). An entry
costs far more than a small transaction, so it also waits briefly while more writers stand in line.
"""

from __future__ import annotations

import logging
import os
from collections import deque
from collections.abc import Callable
from math import ceil
from threading import Event
from time import monotonic
from typing import Any, Final

import cbor2
from attrs import define, field, frozen

from quorum_sqlite.machine import PageMachine, Step
from quorum_sqlite.pages import DAMAGED, PageMap, View, differences
from quorum_sqlite.protocol import PAGES_MAX, Conflict

PART_PAGES_MAX: Final = 128
"""A larger write is sent in several entries."""

GATHER_SHARE: Final = 0.01
"""An entry waits for more writers for at most this share of the silence timeout: 10 ms in a LAN."""

log = logging.getLogger("quorum.sqlite")


@define(eq=False)
class Turn:
    """One transaction's request for the right to write."""

    granted: Event = field(factory=Event)
    active_at: float = 0.0
    """When the transaction has last read a page, or changed a row."""


@frozen
class Transaction:
    """The pages that a writer has changed, and the state that results."""

    pages: PageMap
    id: bytes
    count: int
    changes_schema: bool


@define(eq=False)
class Batch:
    """Transactions that are committed or lost together."""

    base: bytes
    """The ID of the state on which the first transaction has begun."""
    opened_at: float
    """When the first transaction was added."""
    transactions: list[Transaction] = field(factory=list)
    numbers: list[int] | None = None
    """The changed pages. Once they are set, the batch is being sent, and takes no transactions."""
    is_committed: bool = False
    ended: Event = field(factory=Event)

    @property
    def id(self) -> bytes:
        """The ID of the resulting state."""
        return self.transactions[-1].id

    def page(self, number: int) -> bytes:
        """Return the last content of a changed page."""
        return next(it.pages[number] for it in reversed(self.transactions) if number in it.pages)


class Writer:
    """Gives turns to the transactions of this server, and sends what they have written.

    Args:
        machine: this server's state machine, whose lock also guards this object.
        name: this server's name.
        silence_timeout: seconds after which a server that sends nothing loses its turn.
        idle_timeout: seconds after which an idle transaction loses its turn, if others wait.

    """

    def __init__(
        self, machine: PageMachine, name: str, *, silence_timeout: float, idle_timeout: float
    ) -> None:
        self.machine, self._lock, self._name = machine, machine.lock, name
        self._silence_timeout, self._idle_timeout = silence_timeout, idle_timeout
        self._batches: list[Batch] = []
        self._waiting: deque[Turn] = deque()
        self._turn: Turn | None = None
        self._credit = 0
        """How many transactions may still begin before the next server gets the turn."""
        self._turns = self._signs_of_life = -1
        self._heard_at = monotonic()
        """When the queue has last changed, or its first server has sent an entry."""
        self.progress_at = monotonic()
        """When an entry of this server has last been committed."""
        machine.on_change = self._update

    # For transactions.

    def request_turn(self) -> Turn:
        """Join the local queue."""
        turn = Turn()
        with self._lock:
            self._waiting.append(turn)
            self._update()
        return turn

    def end_turn(self, turn: Turn) -> None:
        """Give a turn back, or stop waiting for it."""
        with self._lock:
            if self._turn is turn:
                self._turn = None
            elif turn in self._waiting:
                self._waiting.remove(turn)
            self._update()

    def newest_view(self) -> tuple[View, Batch | None]:
        """Return the state after all that is under way, and the batch on which that depends."""
        with self._lock:
            view = self.machine.view()
            for batch in self._batches:
                for each in batch.transactions:
                    view.advance(each.pages, each.id, each.count)
            return view, self._batches[-1] if self._batches else None

    def check_newest(self, view: View) -> None:
        """Raise `Conflict` unless a transaction with this view can still write."""
        with self._lock:
            if view.state_id != (self._batches[-1].id if self._batches else self.machine.state.id):
                raise Conflict("Another transaction has written since this one began. Repeat it.")

    def commit(
        self, turn: Turn, view: View, pages: PageMap, *, count: int, changes_schema: bool
    ) -> tuple[Batch, Transaction]:
        """Queue the pages that a transaction has written on this view, and end its turn."""
        with self._lock:
            if self._turn is not turn:
                raise Conflict(
                    f"The transaction was idle for {self._idle_timeout:g} s while other writers "
                    "waited, and was rolled back. Do slow work outside of transactions."
                )
            self.check_newest(view)
            if not self._batches or self._batches[-1].numbers is not None:
                self._batches.append(Batch(base=view.state_id, opened_at=monotonic()))
                self._lock.notify()
            batch = self._batches[-1]
            batch.transactions.append(Transaction(pages, os.urandom(12), count, changes_schema))
            self.end_turn(turn)
            return batch, batch.transactions[-1]

    def _update(self) -> None:
        """Draw the conclusions from any change. The caller holds the lock."""
        state, batches = self.machine.state, self._batches
        if batches and state.last_writes.get(self._name) == batches[0].id:
            batches[0].is_committed = True
            batches.pop(0).ended.set()
        if batches and state.id != batches[0].base:  # then none of them can ever be applied
            while batches:
                batches.pop().ended.set()
        if state.signs_of_life != self._signs_of_life:
            self._signs_of_life, self._heard_at = state.signs_of_life, monotonic()
        if state.turns != self._turns:
            self._turns, self._credit = state.turns, len(self._waiting)
        if self._waiting and self._may_begin():
            self._credit -= 1
            self._turn = self._waiting.popleft()
            self._turn.active_at = monotonic()
            self._turn.granted.set()
        is_due = batches and not self._has_backlog()
        if is_due or (self._waiting and state.queue != [self._name]) or len(state.queue) > 1:
            self._lock.notify()

    def _may_begin(self) -> bool:
        queue = self.machine.state.queue
        is_ours = queue == [self._name] or (queue[:1] == [self._name] and self._credit > 0)
        # A connection caches the schema under a counter, so it must not see one that may be lost.
        is_schema_unsure = any(batch.transactions[-1].changes_schema for batch in self._batches)
        return self._turn is None and is_ours and not is_schema_unsure

    def _has_backlog(self) -> bool:
        """Return whether one transaction writes, and more wait.

        An entry does not wait for the last writer, who can work while the entry is under way.
        """
        return self._turn is not None and bool(self._waiting)

    # The way into the log.

    def send(self, propose: Callable[[bytes], bool]) -> None:
        """Propose one entry at a time, for ever. `propose` returns whether it was committed.

        Each entry is made from the present state. So what is lost is sent again, and needs no
        session: the machine ignores a repetition.
        """
        while True:
            with self._lock:
                self._end_idle_turn()
                if (seconds := self._seconds_to_gather()) > 0:
                    self._lock.wait(seconds)
                    continue
                steps = [*self._repair_steps(), *self._write_steps()]
                steps += self._queue_steps()
                if not steps:
                    self._lock.wait(self._silence_timeout / 8)
                    continue
            if propose(cbor2.dumps([self._name, steps])):
                self.progress_at = monotonic()

    def _seconds_to_gather(self) -> float:
        """Return how much longer the next entry waits for more transactions."""
        if not self._has_backlog() or not self._batches or self._batches[0].numbers is not None:
            return 0
        return self._batches[0].opened_at + GATHER_SHARE * self._silence_timeout - monotonic()

    def _end_idle_turn(self) -> None:
        is_wanted = self._waiting or set(self.machine.state.queue) - {self._name}
        if self._turn and is_wanted and monotonic() > self._turn.active_at + self._idle_timeout:
            log.warning("A transaction was idle for %g s, and loses its turn", self._idle_timeout)
            self.end_turn(self._turn)

    def _write_steps(self) -> list[list[Any]]:
        """Return the next part of the oldest batch."""
        if not self._batches:
            return []
        batch, machine = self._batches[0], self.machine
        count = batch.transactions[-1].count
        if batch.numbers is None:
            changed = {number for each in batch.transactions for number in each.pages}
            batch.numbers = sorted(number for number in changed if number < count)
        part, parts = self._progress_of(batch)
        numbers = batch.numbers[part * PART_PAGES_MAX : (part + 1) * PART_PAGES_MAX]
        changes = {each: differences(machine.page(each), batch.page(each)) for each in numbers}
        return [[Step.WRITE, batch.base, batch.id, count, part, parts, changes]]

    def _progress_of(self, batch: Batch) -> tuple[int, int]:
        """Return how many parts of a batch have arrived, and how many it has."""
        state = self.machine.state
        arrived = state.staged_parts if state.staged_id == batch.id else 0
        return arrived, ceil(len(batch.numbers or ()) / PART_PAGES_MAX)

    def _queue_steps(self) -> list[list[Any]]:
        """Return what this server has to change in the queue, together with its next write."""
        queue, silence = self.machine.state.queue, monotonic() - self._heard_at
        if queue[:1] == [self._name] and len(queue) > 1:
            unsent = sum(
                max(1, parts - done) for done, parts in map(self._progress_of, self._batches)
            )
            if self._turn is None and unsent <= 1:
                self._credit = 0
                return [[Step.LEAVE, self._name], *([[Step.JOIN]] if self._waiting else [])]
            return [[Step.JOIN]] if silence > self._silence_timeout / 4 else []  # a sign of life
        if self._waiting and self._name not in queue:
            return [[Step.JOIN]]
        if self._waiting and queue[0] != self._name and silence > self._silence_timeout:
            return [[Step.LEAVE, queue[0]]]
        return []

    def _repair_steps(self) -> list[list[Any]]:
        """Supply the pages that other servers want, and ask for those that are damaged here."""
        state, file, steps = self.machine.state, self.machine.file, []
        pages = [(number, since, file.read(number)) for number, since in state.wanted.items()]
        if sound := [(number, since, page) for number, since, page in pages if page != DAMAGED]:
            steps.append([Step.REPAIR, sound])
        damaged = [number for number in file.damaged - set(state.wanted) if number < state.count]
        if damaged and len(state.wanted) < PAGES_MAX:
            log.error(
                "%d pages of %s are damaged. This server asks the others for them: check its disk",
                *(len(damaged), file.path),
            )
            steps.append([Step.WANT, damaged[:PAGES_MAX]])
        return steps
