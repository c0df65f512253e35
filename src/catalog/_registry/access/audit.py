"""The audit log: one JSON line per decision. `catalog._agent.access.audit_files` stores them.

A thread writes the lines, so no request waits for the disk. If the file cannot be written, or the
thread is too far behind, requests proceed, and the agent's own log says how many lines are missing.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator, Mapping, Sequence
from contextvars import ContextVar
from datetime import UTC, datetime
from logging import WARNING
from queue import Full, Queue
from typing import Final, Literal, TypeAlias

from attrs import field, frozen

from catalog._cluster.log import log_event
from quorumkit._event_log import one_line

TEXT_BYTES_MAX: Final = 400
REASONS_BYTES_MAX: Final = 2000
"""The limits for each name or reason, and for all reasons. Callers must not flood the log."""
NAMES: Final = (
    *("name", "key", "prefix", "service", "service_id", "check_id", "node"),
    *("accessor", "policy", "role"),
)
"""The arguments and fields that name the affected resource."""
ROW_PARAMETERS: Final = ("service", "token", "policy", "role")
"""The parameters that may hold a whole row, whose fields are searched for `NAMES` too."""
RELAYED_HOST: Final = ContextVar("relayed_host", default="")
"""The host of the program for which this task of a server sends a command, if there is one."""

Verdict: TypeAlias = Literal["allowed", "denied", "reported"]
"""What became of a request. Report-only mode reports those that it would otherwise deny."""


@frozen
class Request:
    """A call of the replicated class or of an agent, as the logs describe it."""

    name: str
    arguments: Mapping[str, object] = field(factory=dict, repr=False)
    host: str = ""
    """Empty if the caller is in this process."""


class Audit:
    """Writes decisions to the audit log. Without a queue it does nothing."""

    def __init__(self, queue: Queue[logging.LogRecord] | None = None) -> None:
        self.enabled = queue is not None
        self._queue = queue
        self._dropped_lines = 0
        """The number of lines dropped because the queue was full."""

    def write(
        self, request: Request, accessor: str | None, verdict: Verdict, reasons: Sequence[str]
    ) -> None:
        """Write one decision.

        Args:
            request: what was asked for.
            accessor: the caller's accessor ID, or `None` if its token does not exist.
            verdict: what became of the request.
            reasons: each permission that was checked, with the rule that decided it.

        """
        if self._queue is None:
            return
        line = {
            "time": datetime.now(UTC).isoformat(timespec="milliseconds"),
            "from": [request.host] if request.host else [],
            "accessor": accessor,
            "request": request.name,
            "about": _resource_names(request.arguments),
            "decision": verdict,
            "reasons": list(_shortened(reasons)),
        }
        record = logging.makeLogRecord({"msg": json.dumps(line, ensure_ascii=False)})
        self._enqueue_or_drop(self._queue, record)

    def _enqueue_or_drop(self, queue: Queue[logging.LogRecord], record: logging.LogRecord) -> None:
        """Queue a line without waiting. Warn when lines start and stop being dropped."""
        try:
            queue.put_nowait(record)
        except Full:
            if not self._dropped_lines:
                text = "the audit log is too slow; lines are dropped, but requests are still served"
                log_event(WARNING, "audit_slow", text)
            self._dropped_lines += 1
        else:
            if self._dropped_lines:
                text = "%(count)d lines are missing from the audit log"
                log_event(WARNING, "audit_gap", text, count=self._dropped_lines)
            self._dropped_lines = 0


def _resource_names(arguments: Mapping[str, object]) -> dict[str, str]:
    """Return the resource names in a call's arguments and in the value that it writes.

    The result has an entry for each of `NAMES` that occurs. Long names are truncated.
    """
    candidates = [(name, arguments.get(name)) for name in NAMES]
    for parameter in ROW_PARAMETERS:
        row = arguments.get(parameter)
        candidates += [(name, getattr(row, name, None)) for name in NAMES]
    found = {name: value for name, value in candidates if isinstance(value, str)}
    return {name: one_line(value, TEXT_BYTES_MAX) for name, value in found.items()}


def _shortened(reasons: Sequence[str]) -> Iterator[str]:
    """Yield the reasons, each truncated. After `REASONS_BYTES_MAX`, only count the rest."""
    size = 0
    for position, reason in enumerate(reasons):
        if size >= REASONS_BYTES_MAX:
            yield f"and {len(reasons) - position} more"
            return
        text = one_line(reason, TEXT_BYTES_MAX)
        size += len(text.encode())
        yield text
