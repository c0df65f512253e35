"""One server's write path: taking turns, and getting a transaction's pages into the log.

Any server runs its own transactions. A writer waits until its server is first in the replicated
queue, and until the previous commit has finished, so it never sees a row that may still be lost.

A transaction keeps its turn for as long as it likes. While others wait, its server sends
keepalives. The waiting servers measure its silence in probes, which are their own log entries. Time
in which the cluster commits nothing, as in an election, therefore does not count.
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
from attrs import define, field

from quorum_sqlite.frames import DAMAGED, PageMap
from quorum_sqlite.machine import PageMachine, Step
from quorum_sqlite.pages import View, differences
from quorum_sqlite.protocol import CATCHING_UP, NO_MAJORITY, PAGES_MAX, TurnLost

PART_PAGES_MAX: Final = 128
"""A larger write is sent in several entries."""

PROBES_MAX: Final = 8
"""A server loses its turn when another has committed this many probes since its last entry."""

KEEP_TURN_AFTER: Final = 4
"""A commit gives the turn back, because the next writer is probably on another machine, which then
saves an entry. But a server that has made so many commits in a row keeps it until another asks."""

LONG_TURN_SECONDS: Final = 5.0
"""A transaction is logged if it has had the turn for so long, and others wait."""

log = logging.getLogger("quorum.sqlite")


@define(eq=False)
class Turn:
    """One transaction's request for the right to write."""

    owner: str
    """Names the transaction's process in messages."""
    granted: Event = field(factory=Event)
    granted_at: float = 0.0
    is_logged: bool = False


@define(eq=False)
class Commit:
    """The pages that a transaction has changed, on their way into the log."""

    base: bytes
    """The ID of the state on which the transaction has begun."""
    pages: PageMap
    numbers: list[int]
    """The changed pages, in the order in which they are sent."""
    count: int
    gives_turn_back: bool
    """This is fixed, or a late copy of the entry could end the turn of the next transaction."""
    id: bytes = field(factory=lambda: os.urandom(12))
    is_committed: bool = False
    ended: Event = field(factory=Event)


class Writer:
    """Gives turns to the transactions of this server, and sends what they have written.

    Args:
        machine: this server's state machine, whose lock also guards this object.
        name: this server's name.
        silence_timeout: seconds after which a server that sends nothing loses its turn.

    """

    def __init__(self, machine: PageMachine, name: str, *, silence_timeout: float) -> None:
        self.machine = machine
        self._lock = machine.lock
        self._name = name
        self._probe_interval = silence_timeout / PROBES_MAX
        self._waiters: deque[Turn] = deque()
        self.is_catching_up = False
        """True while this server has a leader, and has not applied all that is committed."""
        self._turn: Turn | None = None
        self._commit: Commit | None = None
        self._is_turn_used = False
        """While other servers wait, each gets the turn for one transaction."""
        self._commits_in_a_row = 0
        self._turns = self._signs_of_life = -1
        self._probes = 0
        """The probes that this server has sent since the last sign of life."""
        self._last_holder_contact = monotonic()
        """When the queue has last changed, or its first server has sent an entry."""
        self.progress_at = monotonic()
        """When an entry of this server has last been committed."""
        machine.on_change = self._update

    # For transactions.

    def request_turn(self, owner: str) -> Turn:
        """Join the local queue."""
        turn = Turn(owner)
        with self._lock:
            self._waiters.append(turn)
            self._update()
        return turn

    def end_turn(self, turn: Turn) -> None:
        """Give a turn back, or stop waiting for it."""
        with self._lock:
            if self._turn is turn:
                self._turn = None
            elif turn in self._waiters:
                self._waiters.remove(turn)
            self._update()

    def describe_holder(self) -> str:
        """Explain why a writer must wait. Avoids the lock, which a large commit may be holding."""
        if (turn := self._turn) is not None:
            return f"Another transaction is writing, in {turn.owner} on this machine."
        (server,) = self.machine.state.queue[:1] or [""]
        if server:
            return f"Another transaction is writing, at the server {server}."
        return self.why_behind()

    def why_behind(self) -> str:
        """Explain why this server has not applied an entry that a transaction waits for."""
        return CATCHING_UP if self.is_catching_up else NO_MAJORITY

    def commit(self, turn: Turn, view: View, pages: PageMap, count: int) -> Commit:
        """Send the pages that a transaction has written on this view, and end its turn."""
        numbers = sorted(number for number in pages if number < count)
        with self._lock:
            if self._turn is not turn:
                raise TurnLost
            follows_own = self.machine.state.last_writes.get(self._name) == view.state_id
            self._commits_in_a_row = self._commits_in_a_row + 1 if follows_own else 1
            gives_turn_back = not self._waiters and self._commits_in_a_row < KEEP_TURN_AFTER
            self._commit = commit = Commit(view.state_id, pages, numbers, count, gives_turn_back)
            self.machine.own_writes[commit.id] = pages
            self.end_turn(turn)
            return commit

    def _update(self) -> None:
        """Re-evaluate the queue after any change. The caller holds the lock."""
        state = self.machine.state
        commit = self._commit
        if commit is not None and (state.id != commit.base or state.turns != self._turns):
            commit.is_committed = state.last_writes.get(self._name) == commit.id
            commit.ended.set()
            self._commit = None
        if state.turns != self._turns:
            self._turns = state.turns
            self._turn = None
            self._is_turn_used = False
        if state.signs_of_life != self._signs_of_life:
            self._signs_of_life = state.signs_of_life
            self._last_holder_contact = monotonic()
            self._probes = 0
        if self._waiters and self._may_begin():
            self._turn = self._waiters.popleft()
            self._is_turn_used = True
            self._turn.granted_at = monotonic()
            self._turn.granted.set()
        if self._commit or (self._waiters and state.queue != [self._name]) or len(state.queue) > 1:
            self._lock.notify()

    def _may_begin(self) -> bool:
        queue = self.machine.state.queue
        is_ours = queue == [self._name] or (queue[:1] == [self._name] and not self._is_turn_used)
        return is_ours and self._turn is None and self._commit is None

    # The way into the log.

    def send(self, propose: Callable[[bytes], bool]) -> None:
        """Propose one entry at a time, forever. `propose` returns whether it was committed."""
        while True:
            with self._lock:
                while (entry := self.next_entry()) is None:
                    seconds = self._seconds_to_probe()
                    self._lock.wait(seconds if seconds > 0 else self._probe_interval)
            self.proposed(is_committed=propose(entry))

    def next_entry(self) -> bytes | None:
        """Return what this server has to propose now. The caller holds the lock.

        Each entry is made from the current state. A lost entry is therefore resent, and needs no
        session: the machine ignores duplicates.
        """
        self._log_long_turn()
        steps = [*self._repair_steps(), *self._write_steps(), *self._queue_steps()]
        return cbor2.dumps([self._name, steps, self.machine.state.turns]) if steps else None

    def proposed(self, *, is_committed: bool) -> None:
        """Note the outcome of that entry. If it has failed, signs of life may have failed too."""
        if is_committed:
            self.progress_at = monotonic()
        else:
            self._probes = 0

    def sign_of_life(self, *, is_behind: bool) -> bytes | None:
        """Return an entry if this server uses its turn, and another one may be waiting for it.

        This takes no lock, and so is not delayed by the server's own work. A server that
        `is_behind` with applying entries cannot know who waits.
        """
        is_wanted = is_behind or len(self.machine.state.queue) > 1
        return self.entry(Step.ALIVE) if is_wanted and (self._turn or self._commit) else None

    def entry(self, *step: object) -> bytes:
        """Return an entry with one step that needs no turn."""
        return cbor2.dumps([self._name, [step], self._turns])

    def _log_long_turn(self) -> None:
        turn = self._turn
        is_wanted = self._waiters or len(self.machine.state.queue) > 1
        if turn is None or turn.is_logged or not is_wanted:
            return
        if (seconds := monotonic() - turn.granted_at) >= LONG_TURN_SECONDS:
            turn.is_logged = True
            log.warning(
                "A transaction of %s has had the turn to write for %d s. All other writers of the "
                "cluster wait until that transaction or its process ends",
                *(turn.owner, seconds),
            )

    def _write_steps(self) -> list[list[Any]]:
        """Return the next part of the commit."""
        commit = self._commit
        machine = self.machine
        if commit is None:
            return []
        part, parts = self._progress_of(commit)
        numbers = commit.numbers[part * PART_PAGES_MAX : (part + 1) * PART_PAGES_MAX]
        changes = {
            number: differences(machine.page(number), commit.pages[number]) for number in numbers
        }
        return [[Step.WRITE, commit.base, commit.id, commit.count, part, parts, changes]]

    def _progress_of(self, commit: Commit) -> tuple[int, int]:
        """Return how many parts of a commit have arrived, and how many it has."""
        state = self.machine.state
        arrived = state.staged_parts if state.staged_id == commit.id else 0
        return arrived, ceil(len(commit.numbers) / PART_PAGES_MAX)

    def _queue_steps(self) -> list[list[Any]]:
        """Return what this server has to change in the queue, together with its next write."""
        state = self.machine.state
        if self._name not in state.queue:
            return [[Step.JOIN]] if self._waiters else []
        if state.queue[0] == self._name:
            is_leaving = len(state.queue) > 1 or (self._commit and self._commit.gives_turn_back)
            return self._holder_steps() if is_leaving else []
        if self._probes >= PROBES_MAX:
            return [[Step.EVICT, state.signs_of_life]]
        if self._waiters and self._seconds_to_probe() <= 0:
            self._probes += 1
            return [[Step.JOIN]]
        return []

    def _holder_steps(self) -> list[list[Any]]:
        """Pass the turn on with the last part of a commit."""
        arrived, parts = self._progress_of(self._commit) if self._commit else (0, 0)
        if self._turn is None and parts - arrived <= 1:
            self._is_turn_used = True
            return [[Step.LEAVE, self._name], *([[Step.JOIN]] if self._waiters else [])]
        return []

    def _seconds_to_probe(self) -> float:
        """Return the time until the next probe is due."""
        return max(self._last_holder_contact, self.progress_at) + self._probe_interval - monotonic()

    def _repair_steps(self) -> list[list[Any]]:
        """Supply the pages that other servers want, and ask for those that are damaged here."""
        state = self.machine.state
        file = self.machine.file
        steps = []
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
