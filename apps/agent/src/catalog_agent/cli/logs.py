"""Logging for `catalog agent`, as text or JSON lines on standard error."""

from __future__ import annotations

import json
import logging
from datetime import UTC, datetime

TEXT = "%(asctime)s.%(msecs)03d  %(levelname)-7s  %(message)s"
TIME = "%Y-%m-%d %H:%M:%S"
NOISY = ("httpx", "httpcore", "hpack")
"""Libraries that would log several lines for each probe of a health check."""
BUILT_IN = {*vars(logging.makeLogRecord({})), "message", "asctime"}


class JsonLines(logging.Formatter):
    """Formats a record as one JSON object, with the fields of its event."""

    def format(self, record: logging.LogRecord) -> str:
        """See `logging.Formatter.format`."""
        line = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        for name, value in vars(record).items():
            if name not in BUILT_IN:
                line.setdefault(name, value)
        return json.dumps(line, default=str)


def start_logging(level: str, *, as_json: bool) -> None:
    """Send all records of at least this level to standard error."""
    handler = logging.StreamHandler()
    handler.setFormatter(JsonLines() if as_json else logging.Formatter(TEXT, TIME))
    logging.basicConfig(level=level.upper(), handlers=[handler])
    for name in NOISY:
        logging.getLogger(name).setLevel(logging.WARNING)
