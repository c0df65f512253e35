"""The thread that writes an agent's audit log to rotated files; see `Audit` for its lines."""

from __future__ import annotations

import logging
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from io import TextIOWrapper
from logging import ERROR, WARNING
from logging.handlers import QueueListener, RotatingFileHandler
from pathlib import Path
from queue import Queue
from typing import Final

from catalog._cluster.config.access import AccessConfig
from catalog._cluster.log import log_event
from catalog._registry.access.audit import Audit
from catalog.errors import StartError
from quorumkit._tasks.outage import Outage

LINES_MAX: Final = 10_000
"""The maximum number of lines queued for writing."""
OWNER_ONLY: Final = 0o600
"""The permissions of the log's files."""


class AuditFileHandler(RotatingFileHandler):
    """Writes the audit log's files, and reports in the agent's own log while that fails."""

    def __init__(self, path: Path | str, *, bytes_max: int, files_max: int) -> None:
        super().__init__(path, maxBytes=bytes_max, backupCount=files_max, encoding="utf-8")
        self._outage = Outage()
        self._error: str | None = None
        """Why the last record could not be written."""

    def _open(self) -> TextIOWrapper:
        """Open the file, and keep other users from reading it."""
        path = Path(self.baseFilename)
        if not path.exists():
            path.touch(OWNER_ONLY)
        elif _is_world_readable_file(path):  # version 0.9 created such files
            with suppress(PermissionError):  # it belongs to another account
                path.chmod(OWNER_ONLY)
        return super()._open()

    def emit(self, record: logging.LogRecord) -> None:
        """Write a record, and log when writing starts to fail or works again."""
        self._error = None
        super().emit(record)  # calls `handleError` instead of raising
        if self._error is None:
            self._report_success()
        else:
            self._report_failure(self._error, record.created)

    def _report_success(self) -> None:
        should_log = self._outage.ended()
        if should_log:
            text = "the audit log %(file)s is writable again, but some lines were lost"
            log_event(WARNING, "audit_goes_on", text, file=self.baseFilename)

    def _report_failure(self, error: str, now: float) -> None:
        should_log = self._outage.failed(error, now)
        if should_log:
            text = "the audit log cannot be written (%(error)s); requests are still served"
            log_event(ERROR, "audit_failed", text, error=error)

    def handleError(self, _record: logging.LogRecord) -> None:  # noqa: N802
        """Note a failure; `logging` calls this in an `except` clause."""
        self._error = repr(sys.exception())


def _is_world_readable_file(path: Path) -> bool:
    return path.is_file() and bool(path.stat().st_mode & stat.S_IROTH)


@contextmanager
def open_audit(config: AccessConfig) -> Iterator[Audit]:
    """Provide an `Audit` that writes to the configured audit log, if any, until the block ends.

    Raises:
        StartError: the file cannot be opened.

    """
    path = config.audit_log
    if path is None:
        yield Audit()
        return
    try:
        handler = AuditFileHandler(
            path, bytes_max=config.audit_log_bytes_max, files_max=config.audit_log_files_max
        )
    except OSError as error:
        raise StartError(f"the audit log {path} cannot be written: {error.strerror}") from error
    queue: Queue[logging.LogRecord] = Queue(LINES_MAX)
    listener = QueueListener(queue, handler)
    listener.start()
    try:
        yield Audit(queue)
    finally:
        queue.join()  # `stop` needs room in the queue
        listener.stop()
        with suppress(OSError):  # `AuditFileHandler` has reported it
            handler.close()
