"""The program of the server's process. It runs the server until its last worker has left."""

from __future__ import annotations

import faulthandler
import logging
import os
import socket
import sys
import traceback
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final, NoReturn, TypeAlias

import trio

from quorum.errors import QuorumError, Stopped
from quorum.process.link import GOODBYE, RUNNING, SOCKET_FILE, Link
from quorum.process.plan import NoProcess, OpenServer, Plan
from quorumkit.nursery import background_tasks
from quorumkit.system import switch_threads_often

IMPORT_SECONDS_MAX: Final = 60.0
"""The process ends after this time if an import hangs, as at a lock that its worker holds."""

RECORDS_MAX: Final = 1000
"""So many log records wait for a busy worker. Further warnings go to standard error."""

GOODBYE_SECONDS_MAX: Final = 5.0
"""The time for which the last messages wait for a worker that does not read."""

ACCEPT_PAUSE_SECONDS: Final = 0.1

Outbox: TypeAlias = "trio.MemorySendChannel[object]"


def main(starter: int, listener: int, lock: int) -> NoReturn:
    """Run with these descriptors, which the first worker has passed on."""
    for descriptor in (starter, listener, lock):
        os.set_inheritable(descriptor, False)
    link = Link(socket.socket(fileno=starter))
    try:
        plan = trio.run(link.receive)
        if isinstance(plan, Plan):
            arguments = plan, _load(plan), link, socket.socket(fileno=listener), lock
            trio.run(_run, *arguments, clock=plan.clock)
    except NoProcess as error:
        os.close(lock)
        trio.run(link.send, error)
    except BaseException:  # noqa: BLE001 - the workers report the end
        traceback.print_exc()
        os._exit(1)
    finally:
        os._exit(0)  # the application's modules may have started threads


def _load(plan: Plan) -> OpenServer:
    faulthandler.dump_traceback_later(IMPORT_SECONDS_MAX, exit=True, file=2)
    try:
        return plan.load()
    except (Exception, SystemExit) as error:
        raise NoProcess(f"a new process cannot import its code: {error!r}") from error
    finally:
        faulthandler.cancel_dump_traceback_later()


async def _run(
    plan: Plan, open_server: OpenServer, starter: Link, listener: socket.socket, lock: int
) -> None:
    switch_threads_often()
    async with trio.open_nursery() as senders:
        workers, failure = _Workers(plan.fingerprint, starter, senders), None
        _ForwardingHandler(workers).replace_others(plan.log_level)
        try:
            async with open_server():
                await workers.serve(listener)
        except Exception as error:  # noqa: BLE001 - a worker raises it
            failure = _for_worker(error)
        with suppress(OSError):  # the disk may have failed
            (plan.directory / SOCKET_FILE).unlink()
        os.close(lock)
        # Log records take the same way, so they are sent first.
        trio.lowlevel.current_trio_token().run_sync_soon(workers.dismiss, failure)
        senders.cancel_scope.relative_deadline = GOODBYE_SECONDS_MAX


def _for_worker(error: Exception) -> Exception:
    """Return an error that can be pickled. Its traceback, which cannot, becomes a note."""
    sent = error if isinstance(error, QuorumError | OSError | NoProcess) else Stopped(repr(error))
    sent.add_note("In the server's process:\n" + "".join(traceback.format_exception(error)))
    return sent


class _Workers:
    """The connected workers. Each has an outbox, so that a frozen one cannot stop the server."""

    def __init__(self, fingerprint: bytes, starter: Link, senders: trio.Nursery) -> None:
        self._fingerprint, self._senders = fingerprint, senders
        self._outboxes: dict[Link, Outbox] = {}
        self._attached = [starter]
        """The workers that keep the server running, oldest first. The last one is never removed."""
        self._all_left = trio.Event()
        files = (getattr(each, "__dict__", {}).get("__file__") for each in [*sys.modules.values()])
        self._files = {file: _changed_at(file) for file in files if isinstance(file, str)}
        self._open_outbox(starter)

    async def serve(self, listener: socket.socket) -> None:
        """Accept workers until none is attached."""
        async with background_tasks() as nursery:
            nursery.start_soon(self._keep, self._attached[0])
            nursery.start_soon(self._accept, listener, nursery)
            await self._all_left.wait()

    def log(self, fields: dict[str, object]) -> None:
        """Send a log record to the oldest worker."""
        outbox = self._outboxes.get(self._attached[0])
        if outbox is not None and outbox.statistics().current_buffer_used < RECORDS_MAX:
            outbox.send_nowait(fields)
        else:
            _print_undelivered(fields)

    def dismiss(self, failure: Exception | None) -> None:
        """Send the last messages. After a failure, the other workers start the server again."""
        for link in list(self._outboxes):
            self._close_outbox(link, failure if failure and link is self._attached[0] else GOODBYE)

    async def _accept(self, listener: socket.socket, nursery: trio.Nursery) -> None:
        listener.setblocking(False)
        while True:
            await trio.lowlevel.wait_readable(listener)
            try:
                nursery.start_soon(self._admit, Link(listener.accept()[0]))
            except OSError:  # the system has no more files
                await trio.sleep(ACCEPT_PAUSE_SECONDS)

    async def _admit(self, link: Link) -> None:
        self._open_outbox(link)
        is_equal = await link.receive() == self._fingerprint
        if is_equal and await trio.to_thread.run_sync(self._has_current_files):
            self._attached.append(link)
        await self._keep(link)

    def _has_current_files(self) -> bool:
        """Notice the edits that the identity of code leaves out, such as an upgraded library."""
        return all(_changed_at(file) == time for file, time in self._files.items())

    async def _keep(self, link: Link) -> None:
        self._outboxes[link].send_nowait(RUNNING)
        await link.receive()
        if self._attached == [link]:
            self._all_left.set()
            return
        if link in self._attached:
            self._attached.remove(link)
        self._close_outbox(link, GOODBYE)

    def _open_outbox(self, link: Link) -> None:
        self._outboxes[link], messages = trio.open_memory_channel[object](inf)  # `log` limits it
        self._senders.start_soon(_send_all, link, messages)

    def _close_outbox(self, link: Link, last_message: object) -> None:
        with self._outboxes.pop(link) as outbox:
            outbox.send_nowait(last_message)


async def _send_all(link: Link, messages: trio.MemoryReceiveChannel[object]) -> None:
    async with link.stream:
        async for message in messages:
            if not await link.send(message):
                _print_undelivered(message)


def _print_undelivered(message: object) -> None:
    """Write a warning or an error that no worker can take to standard error."""
    with suppress(OSError):
        if isinstance(message, Exception):
            traceback.print_exception(message)
        elif isinstance(message, dict) and message["levelno"] >= logging.WARNING:
            sys.stderr.write(f"{message['msg']}\n")


def _changed_at(file: str) -> int:
    with suppress(OSError):
        return Path(file).stat().st_mtime_ns
    return 0


class _ForwardingHandler(logging.Handler):
    """Passes the records of all threads to a worker, whose configuration of logging applies."""

    def __init__(self, workers: _Workers) -> None:
        super().__init__()
        self._workers, self._token = workers, trio.lowlevel.current_trio_token()

    def replace_others(self, level: int) -> None:
        """Become the only handler. The worker also has those that the imports have added."""
        for logger in logging.root.manager.loggerDict.values():
            if isinstance(logger, logging.Logger):
                logger.handlers, logger.propagate = [], True
        logging.basicConfig(level=level, handlers=[self], format="%(message)s", force=True)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            fields = {name: _plain(value) for name, value in vars(record).items()}
            fields |= dict.fromkeys(("args", "exc_info", "exc_text", "stack_info"))
            self._token.run_sync_soon(self._workers.log, fields | {"msg": self.format(record)})
        except Exception:  # noqa: BLE001 - a mistake in a call of a logger must not fail a command
            self.handleError(record)


def _plain(value: object) -> object:
    """Return a form of a record's field that the worker can read without an import."""
    if isinstance(value, list | tuple):
        return list(map(_plain, value))
    return value if value is None or type(value) in (bool, int, float) else str(value)
