"""Serves one SQLite connection's requests in a dedicated thread."""

from __future__ import annotations

import os
import select
import socket
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from struct import pack
from threading import Event
from time import monotonic, sleep
from typing import Final

from attrs import define, field

from quorum_sqlite.disk_space import DiskSpace
from quorum_sqlite.frames import DAMAGED, PageMap
from quorum_sqlite.pages import SCHEMA_COOKIE, View, with_new_schema_cookie
from quorum_sqlite.protocol import (
    PAGE,
    PAGES_MAX,
    REASON_BYTES_MAX,
    REPLY,
    REQUEST,
    WAITING,
    Conflict,
    NoRoom,
    OutcomeUnknown,
    PageDamaged,
    Request,
    RequestFailed,
    TurnLost,
)
from quorum_sqlite.shared import state_tag
from quorum_sqlite.writer import Commit, Turn, Writer

COMMIT_SECONDS_MAX = 30.0
"""The outcome of a commit is unknown if this server has got nothing committed for so long."""

REPAIR_SECONDS_MAX = 5.0
"""A read waits so long for the repair of a damaged page."""

WAITING_SECONDS: Final = 0.25
"""A waiting connection gets a sign of life this often. If it has given up, that ends its wait."""

CURRENT_SECONDS: Final = 1.0
"""For this long after a lease, a writer asks for the turn while its barrier is under way.

Later it waits for the barrier first, because a server that is far behind would hold up all writers.
"""

GUESS_SECONDS: Final = 0.25
"""A statement that seemed to write loses its turn after so long, unless it has begun to write."""

SCAN_PAGES_MIN: Final = 8
"""After a reply with this many consecutive pages, the server reads ahead."""

# Fields in the first page; see https://sqlite.org/fileformat2.html#the_database_header.
_PAGE_SIZE: Final = slice(16, 18)
_JOURNAL_MODE: Final = slice(18, 20)
_CHANGE_COUNTER: Final = slice(24, 28)
_PAGE_COUNT: Final = slice(28, 32)
_ROLLBACK_JOURNAL: Final = b"\1\1"

_BEGINNINGS: Final = frozenset(
    {Request.BEGIN_READ, Request.BEGIN_STALE_READ, Request.BEGIN_WRITE, Request.BEGIN_SALVAGE}
)

_INCOMPLETE: Final = (
    "This server may lack commits that this machine has had, because of a new disk or a power cut. "
    "It must reach a majority once. `quorum-sqlite export` saves what it has."
)


class _Disconnected(Exception):
    """The connection has ended, which rolls its transaction back."""


@define
class OpenTransactions:
    """Lets a server that is told to stop wait for its transactions, and begin no more of them."""

    sessions: set[Session] = field(factory=set)
    is_stopping: bool = False


class Session:
    """The transactions of one SQLite connection.

    Args:
        stream: the connection's socket.
        writer: the writer of this server.
        read_barrier: returns an event that is set once this server has all earlier commits.
        complete: is set once this server has all that was ever committed on this machine.
        transactions: this server's transactions.
        disk_space: rejects the commits for which the disks are too full.

    """

    def __init__(
        self,
        stream: socket.socket,
        *,
        writer: Writer,
        read_barrier: Callable[[], Event],
        complete: Event,
        transactions: OpenTransactions,
        disk_space: DiskSpace,
    ) -> None:
        self._stream = stream
        self._writer = writer
        self._read_barrier = read_barrier
        self._machine = writer.machine
        self._transactions = transactions
        self._disk_space = disk_space
        self._view: View | None = None
        self._attach_to: tuple[int, int] | None = None
        """The arguments of `ATTACH`. The next request performs it, and so can report its error."""
        self._turn: Turn | None = None
        self._speculation_deadline: float | None = None
        """Is set while the connection has the turn, but has not confirmed that it writes."""
        self._complete = complete
        self._owner = _describe_peer(stream)
        self._is_stale = False
        """True if the transaction has begun without a barrier."""
        self._upgrade_barrier: Event | None = None
        self._dirty_pages = PageMap(self._machine.directory)
        self._write_error: OSError | None = None
        self._cached_id: bytes | None = None
        """The state whose pages SQLite has in its cache, if that is known."""
        self._last_read = range(0)

    def run(self) -> None:
        """Answer requests until the connection closes."""
        with self._stream, self._stream.makefile("rb") as requests, suppress(_Disconnected):
            try:
                while True:
                    self._end_wrong_guess()
                    kind, number, shared_id = REQUEST.unpack(_receive(requests.read, REQUEST.size))
                    if kind == Request.WRITE:
                        self._write(number, _receive(requests.read, PAGE))
                    elif kind == Request.ATTACH:
                        self._attach_to = shared_id, number
                    elif kind == Request.KEEP_TURN:
                        self._speculation_deadline = None
                    elif kind == Request.END:
                        self._view = self._attach_to = None
                        self._transactions.sessions.discard(self)
                    else:
                        self._answer(kind, number)
            finally:
                self._transactions.sessions.discard(self)
                self._end_turn()

    def _answer(self, kind: int, number: int) -> None:
        try:
            if self._attach_to is not None:
                self._attach(*self._attach_to)
            match kind:
                case Request.READ:
                    self._reply(pages=self._read(number))
                    return self._read_ahead()
                case Request.UPGRADE:
                    return self._upgrade_to_writer()
                case Request.SYNC:
                    self._sync()
                case Request.RELEASE:
                    self._end_turn()
                case _ if kind in _BEGINNINGS:
                    return self._begin(kind)
                case _:
                    raise _Disconnected  # any reply could be mistaken for the reply to a commit
        except RequestFailed as error:
            return self._reply(error.code, str(error))
        except OSError as error:
            return self._reply(RequestFailed.code, f"The server cannot read its files: {error}")
        return self._reply()

    def _reply(
        self,
        code: int = 0,
        reason: str = "",
        *,
        pages: Mapping[int, bytes] = {},
        shared: tuple[int, int] = (0, 0),
    ) -> None:
        text = reason.encode()[:REASON_BYTES_MAX]
        count = self._view.count if self._view else 0
        header = REPLY.pack(code, len(text), len(pages), count, state_tag(self._cached_id), *shared)
        numbers = pack(f"={len(pages)}I", *pages)
        try:
            self._stream.sendall(b"".join([header, text, numbers, *pages.values()]))
        except OSError:
            raise _Disconnected from None

    def _wait(self, event: Event, reason: Callable[[], str]) -> None:
        """Wait for as long as the connection does. It reports this reason if it gives up."""
        while not event.wait(WAITING_SECONDS):
            self._reply(WAITING, reason())

    # Reading.

    def _begin(self, kind: int) -> None:
        """Fix the state that a transaction sees.

        A writer needs the barrier too. Its commit would be checked, but it may also roll back after
        it has acted on what it has read.
        """
        self._transactions.sessions.add(self)
        if self._transactions.is_stopping:
            raise _Disconnected  # the connection tries again until the server is back
        self._is_stale = kind not in (Request.BEGIN_READ, Request.BEGIN_WRITE)
        is_current = self._machine.shared.seconds_since_lease() < CURRENT_SECONDS
        if kind == Request.BEGIN_WRITE and is_current:
            self._turn = self._writer.request_turn(self._owner)
        if not self._is_stale:
            self._wait(self._read_barrier(), self._disk_space.why_behind)
        if kind == Request.BEGIN_STALE_READ:
            self._wait(self._complete, lambda: _INCOMPLETE)
            self._machine.shared.allow_stale_reads()
        if kind == Request.BEGIN_WRITE:
            self._turn = self._turn or self._writer.request_turn(self._owner)
            self._wait(self._turn.granted, self._writer.describe_holder)
        with self._machine.lock:
            view = self._machine.view()
            shared = self._machine.shared.share(self._machine.file, view.state_id, view.count)
        self._view = view
        self._cached_id = view.state_id
        self._reply(shared=shared)
        if kind == Request.BEGIN_WRITE:
            self._speculation_deadline = monotonic() + GUESS_SECONDS

    def _attach(self, shared_id: int, last: int) -> None:
        """Take over a transaction that has begun without a request."""
        self._transactions.sessions.add(self)
        with self._machine.lock:
            self._view = self._machine.shared.view(shared_id, last)
        self._attach_to = None
        self._cached_id = self._view.state_id
        self._is_stale = True

    def _valid_view(self) -> View:
        if self._view is None:
            raise RequestFailed("The cursor cannot go on after that commit. Repeat its query.")
        return self._view

    def _read(self, number: int) -> dict[int, bytes]:
        """Return a page. In a scan, return more and more of the following ones with it."""
        view = self._valid_view()
        self._last_read = numbers = self._range_from(number, view)
        deadline = monotonic() + REPAIR_SECONDS_MAX
        while True:
            with self._machine.lock:
                pages = dict(zip(numbers, view.read_many(numbers), strict=True))
            if self._dirty_pages:
                pages |= {
                    page_number: self._dirty_pages[page_number]
                    for page_number in numbers
                    if page_number in self._dirty_pages
                }
            if pages[number] != DAMAGED:
                return _intact_pages(pages)
            if monotonic() > deadline:
                raise PageDamaged(
                    f"Page {number + 1} is damaged at this server, and no other server has "
                    "supplied it yet. Repeat the transaction."
                )
            sleep(WAITING_SECONDS)

    def _range_from(self, number: int, view: View) -> range:
        last = self._last_read
        is_scan = last.start < number <= last.stop + len(last)
        size = min(PAGES_MAX, 2 * len(last), view.count - number) if is_scan else 1
        return range(number, number + max(1, size))

    def _read_ahead(self) -> None:
        """In a long scan, read and check the next pages while SQLite works on the last ones."""
        view = self._valid_view()
        last = self._last_read
        if len(last) >= SCAN_PAGES_MIN and last.stop < view.count:
            with self._machine.lock, suppress(OSError):  # the request for them reports the error
                view.read_ahead(self._range_from(last.stop, view))

    # Writing.

    def _end_wrong_guess(self) -> None:
        """Wait for the next request. If it is late, let the transaction go on as a reader."""
        if self._speculation_deadline is not None:
            requests = select.poll()
            requests.register(self._stream, select.POLLIN)
            if not requests.poll(1000 * max(0.0, self._speculation_deadline - monotonic())):
                self._end_turn()

    def _end_turn(self) -> None:
        if self._turn is not None:
            self._writer.end_turn(self._turn)
        self._turn = self._write_error = self._upgrade_barrier = self._speculation_deadline = None
        self._dirty_pages = PageMap(self._machine.directory)

    def _upgrade_to_writer(self) -> None:
        """Let a reader write. As in SQLite's WAL mode, that fails if others have written since."""
        view = self._valid_view()
        if self._is_stale:
            self._upgrade_barrier = self._upgrade_barrier or self._read_barrier()
            if not self._upgrade_barrier.wait(WAITING_SECONDS):
                return self._reply(WAITING, self._disk_space.why_behind())
        self._check_no_conflict(view)
        self._turn = self._turn or self._writer.request_turn(self._owner)
        if not self._turn.granted.wait(WAITING_SECONDS):
            return self._reply(WAITING, self._writer.describe_holder())
        self._check_no_conflict(view)
        return self._reply()

    def _check_no_conflict(self, view: View) -> None:
        if view.state_id != self._machine.state.id:
            self._end_turn()
            raise Conflict("Another transaction has written since this one began. Repeat it.")

    def _write(self, number: int, page: bytes) -> None:
        self._cached_id = None
        try:
            self._dirty_pages[number] = page
        except OSError as error:  # a write gets no reply, so the commit reports this
            self._write_error = error

    def _sync(self) -> None:
        """Commit the written pages. A rollback syncs too, but with the old change counter."""
        try:
            if self._write_error is not None:
                raise NoRoom(f"The server cannot store the transaction: {self._write_error}")
            view = self._valid_view()
            if 0 in self._dirty_pages:
                with self._machine.lock:
                    old = view.read(0)
                    new = self._dirty_pages[0]
                if view.count == 0 or old[_CHANGE_COUNTER] != new[_CHANGE_COUNTER]:
                    self._commit(view, had_schema=any(old[SCHEMA_COOKIE]))
        except OutcomeUnknown:
            self._view = None
            raise
        finally:
            self._end_turn()

    def _commit(self, view: View, *, had_schema: bool) -> None:
        if self._turn is None:
            raise TurnLost
        pages = self._dirty_pages
        first = self._dirty_pages[0]
        if int.from_bytes(first[_PAGE_SIZE]) != PAGE:
            raise RequestFailed(f"Pages must have {PAGE} bytes. Use `quorum-sqlite import`.")
        # `Connection.backup` also copies the mark of a file in WAL mode.
        pages[0] = first[: _JOURNAL_MODE.start] + _ROLLBACK_JOURNAL + first[_JOURNAL_MODE.stop :]
        if any(first[SCHEMA_COOKIE]) and not had_schema:
            pages[0] = with_new_schema_cookie(pages[0], os.urandom(8))
        self._disk_space.check(len(pages) * PAGE)
        count = int.from_bytes(first[_PAGE_COUNT])
        commit = self._writer.commit(self._turn, view, pages, count)
        if not self._wait_for_commit(commit):
            raise OutcomeUnknown("No majority has confirmed the commit, so its outcome is unknown.")
        if not commit.is_committed:
            raise TurnLost
        self._view = None
        with self._machine.lock, suppress(OSError):  # the commit must not be reported as failed
            view.advance(pages, commit.id, count)
            self._view = view  # a cursor may still be open
        self._cached_id = commit.id if pages[0] == first else None

    def _wait_for_commit(self, commit: Commit) -> bool:
        started_at = monotonic()
        while not commit.ended.wait(WAITING_SECONDS):
            if monotonic() > max(started_at, self._writer.progress_at) + COMMIT_SECONDS_MAX:
                return False
            self._reply(WAITING)
        return True


def _describe_peer(stream: socket.socket) -> str:
    """Name the process at the other end. Its ID is hidden if it is in another container."""
    process = (
        stream.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED) if sys.platform == "linux" else 0
    )
    return f"process {process}" if process else "an unknown process"


def _receive(read: Callable[[int], bytes], size: int) -> bytes:
    with suppress(OSError):
        if len(data := read(size)) == size:
            return data
    raise _Disconnected


def _intact_pages(pages: dict[int, bytes]) -> dict[int, bytes]:
    return {number: page for number, page in pages.items() if page != DAMAGED}
