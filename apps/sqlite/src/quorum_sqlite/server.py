"""The server's process: Raft in trio, and a thread for each SQLite connection.

Threads read and write the pages, so that a slow disk or a large transaction delays no heartbeat.
"""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from threading import Event, Lock, Thread
from typing import Final

import trio
from attrs import evolve

import quorum
from quorum.settings import Settings
from quorum_sqlite.protocol import SOCKET_NAME
from quorum_sqlite.schedules import PagesAndSchedules
from quorum_sqlite.session import OpenTransactions, Session
from quorum_sqlite.writer import Writer
from quorumkit.nursery import background_tasks

IDLE_TIMEOUT: Final = 5.0
FINISH_SECONDS_MAX = 3.0
"""A server that is told to stop waits so long for its open transactions."""

RETRY_SECONDS: Final = 0.02
SOCKET_PATH_BYTES_MAX: Final = 100
"""The limit of the system is 107 bytes on Linux, and 103 on macOS."""


@asynccontextmanager
async def open_database(settings: Settings, idle_timeout: float) -> AsyncIterator[quorum.Server]:
    """Run a server, and answer the SQLite connections of this machine. End the process after it."""
    _check_directory(settings.directory)
    await settings.check_protection()
    settings = evolve(settings, raft=evolve(settings.raft, forward=True))
    election_timeout = settings.raft.election_timeout
    machine, parts = PagesAndSchedules(), settings.parts(await_founders=True)
    async with (
        quorum.open_server(settings.name, machine, timeout=4 * election_timeout, **parts) as server,
        background_tasks() as nursery,
    ):
        quorum.accept_clients(server, parts["links"], machine.schedules)
        nursery.start_soon(machine.activate_releases, server)
        nursery.start_soon(settings.join_cluster, server, parts["links"])
        writer = Writer(
            machine, settings.name, silence_timeout=2 * election_timeout, idle_timeout=idle_timeout
        )
        barriers = _ReadBarriers(server)
        transactions = OpenTransactions()
        session = partial(
            Session, writer=writer, read_barrier=barriers.request, transactions=transactions
        )
        with _listen(machine.directory) as listener:
            nursery.start_soon(barriers.run)
            nursery.start_soon(_send, writer, server)
            nursery.start_soon(_accept, listener, session)
            # A follower collects entries for a while, unless somebody waits for one. That would
            # delay each change of the turn.
            nursery.start_soon(server.wait_applied, 1 << 62)
            yield server
            transactions.is_stopping = True
            with trio.move_on_after(FINISH_SECONDS_MAX):
                while transactions.sessions:  # noqa: ASYNC110 - threads change the set
                    await trio.sleep(RETRY_SECONDS)
            if server.is_leader and len(server.statistics().members.voters) > 1:
                with trio.move_on_after(2 * election_timeout), suppress(quorum.ProposalError):
                    await server.transfer_leadership()


def _check_directory(directory: Path) -> None:
    """Refuse a database of another kind, before anything in it is changed."""
    if directory.is_file():
        raise quorum.ConfigError(
            f"{directory} is a file, but the server needs a directory. SQLite creates such a file "
            "if an application connects before the directory exists. Move the file away, start the "
            "server, and load any data in the file with `quorum-sqlite import`"
        )
    if any(directory.glob("state/database-*.sqlite")):
        raise quorum.ConfigError(
            f"{directory} was written by `quorum.sqlite` of quorumkit 0.3. Save the data with "
            "`quorum backup save` and `quorum sqlite export` of 0.3, start this server with an "
            "empty directory, and load the file with `quorum-sqlite import`"
        )


def _listen(directory: Path) -> socket.socket:
    """Open the socket. Its file stays after the end, so that connections wait for a restart."""
    listener, path = socket.socket(socket.AF_UNIX), directory / f"{SOCKET_NAME}.new"
    path.unlink(missing_ok=True)
    folder = os.open(directory, os.O_RDONLY)
    try:
        is_short = len(bytes(path)) <= SOCKET_PATH_BYTES_MAX
        listener.bind(str(path) if is_short else f"/proc/self/fd/{folder}/{path.name}")
    finally:
        os.close(folder)
    listener.listen(socket.SOMAXCONN)
    listener.setblocking(False)
    path.replace(directory / SOCKET_NAME)
    return listener


async def _accept(listener: socket.socket, session: Callable[[socket.socket], Session]) -> None:
    while True:
        await trio.lowlevel.wait_readable(listener)
        try:
            stream, _ = listener.accept()
            stream.setblocking(True)
            Thread(target=session(stream).run, daemon=True).start()
        except (OSError, RuntimeError):  # no more files or threads: the connection tries again
            await trio.sleep(RETRY_SECONDS)


async def _send(writer: Writer, server: quorum.Server) -> None:
    async def propose(entry: bytes) -> bool:
        try:
            await server.propose(entry)
        except quorum.ProposalError:
            await trio.sleep(RETRY_SECONDS)
            return False
        return True

    send = partial(writer.send, lambda entry: trio.from_thread.run(propose, entry))
    await trio.to_thread.run_sync(send, abandon_on_cancel=True)


class _ReadBarriers:
    """Lets all transactions that begin while a read barrier is under way share the next one."""

    def __init__(self, server: quorum.Server) -> None:
        self._server, self._token = server, trio.lowlevel.current_trio_token()
        self._lock = Lock()
        self._next: Event | None = None
        self._requested = trio.Semaphore(0)

    def request(self) -> Event:
        """Return an event that is set after the next barrier. Any thread may call this."""
        with self._lock:
            if self._next is None:
                self._next = Event()
                with suppress(trio.RunFinishedError):
                    self._token.run_sync_soon(self._requested.release)
            return self._next

    async def run(self) -> None:
        """Perform the barriers."""
        while True:
            await self._requested.acquire()
            with self._lock:
                passed, self._next = self._next, None
            assert passed is not None
            while not passed.is_set():
                try:
                    await self._server.read_barrier()
                    passed.set()
                except quorum.ProposalError:
                    await trio.sleep(RETRY_SECONDS)
