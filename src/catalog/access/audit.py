"""The audit log: a line of JSON for each decision, in files that are rotated.

A thread writes the lines, so no request waits for the disk. If the file cannot be written, or the
thread is too far behind, requests go on, and the agent's own log says how many lines are missing.
"""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from logging.handlers import QueueListener, RotatingFileHandler
from queue import Full, Queue
from typing import Any, Final

from catalog.config.access import AccessConfig
from catalog.errors import StartError
from catalog.requests import CALLER_ADDRESS, Request

log = logging.getLogger("catalog")

LINES_MAX: Final = 10_000
"""Lines that wait to be written."""
NAMES: Final = ("name", "key", "prefix", "service_id", "check_id", "session", "node", "accessor")
"""The request fields that name the affected resource."""


class Audit:
    """Writes decisions to the audit log. Without a queue it does nothing."""

    def __init__(self, queue: Queue[logging.LogRecord] | None = None) -> None:
        self._queue = queue
        self._missing = 0
        """Lines for which the queue had no room."""

    def write(self, request: Request[Any], accessor: str, *, allowed: bool, reason: str) -> None:
        """Write one decision.

        Args:
            request: what was asked for.
            accessor: identifies the token; empty: it does not exist.
            allowed: the decision.
            reason: the rule that decided.

        """
        if self._queue is None:
            return
        subject = getattr(request, "command", request)
        line = {
            "time": datetime.now(UTC).isoformat(timespec="milliseconds"),
            "from": CALLER_ADDRESS.get(),
            "accessor": accessor,
            "request": type(request).__name__,
            "command": "" if subject is request else type(subject).__name__,
            "about": {name: getattr(subject, name) for name in NAMES if hasattr(subject, name)},
            "allowed": allowed,
            "reason": reason,
        }
        record = logging.makeLogRecord({"msg": json.dumps(line, default=str)})
        try:
            self._queue.put_nowait(record)
        except Full:
            if not self._missing:
                log.warning("the audit log is too slow; lines are missing, and requests go on")
            self._missing += 1
        else:
            if self._missing:
                log.warning("%d lines are missing in the audit log", self._missing)
            self._missing = 0


class Files(RotatingFileHandler):
    """Reports the first of several failures, and the first success after them."""

    failure = ""

    def emit(self, record: logging.LogRecord) -> None:
        """See `logging.Handler`."""
        before, self.failure = self.failure, ""
        super().emit(record)
        if before and not self.failure:
            log.warning("the audit log %s is written again; lines are missing", self.baseFilename)
        elif self.failure and not before:
            log.error("the audit log cannot be written (%s); requests go on", self.failure)

    def handleError(self, _record: logging.LogRecord) -> None:  # noqa: N802
        """Note a failure; `logging` calls this in an `except` clause."""
        self.failure = repr(sys.exc_info()[1])


@contextmanager
def open_audit(config: AccessConfig) -> Iterator[Audit]:
    """Write the audit log until the block ends.

    Raises:
        StartError: the file cannot be opened.

    """
    path = config.audit_log
    if not config.enabled or path is None:
        yield Audit()
        return
    try:
        files = Files(
            path,
            maxBytes=config.audit_log_bytes_max,
            backupCount=config.audit_log_files_max,
            encoding="utf-8",
        )
    except OSError as error:
        raise StartError(f"the audit log {path} cannot be written: {error.strerror}") from error
    queue: Queue[logging.LogRecord] = Queue(LINES_MAX)
    listener = QueueListener(queue, files)
    listener.start()
    try:
        yield Audit(queue)
    finally:
        listener.stop()
        files.close()
