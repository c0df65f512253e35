"""Structured logging: each record carries a message, plus its fields as attributes."""

from __future__ import annotations

import logging
from typing import Final

FIELD_BYTES_MAX: Final = 2000
"""Longer strings are shortened, because a caller may have chosen them."""


def one_line(text: str, bytes_max: int = FIELD_BYTES_MAX) -> str:
    """Return a string with its control characters escaped. If it is too long, omit its middle."""
    if len(text) > 2 * bytes_max:
        text = text[:bytes_max] + text[-bytes_max:]
    if not text.isprintable():
        text = "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)
    if len(data := text.encode()) <= bytes_max:
        return text
    return (data[: bytes_max // 2] + b"..." + data[-bytes_max // 2 :]).decode(errors="ignore")


def log_event(
    logger: logging.Logger,
    level: int,
    event: str,
    text: str,
    *,
    exc_info: BaseException | bool | None = None,
    **fields: object,
) -> None:
    """Log a structured event, substituting its fields for `%(name)s` placeholders in `text`.

    The fields and the event name become attributes of the log record. Programs rely on these names:
    docs/reference/monitoring.md lists them all.
    """
    if not logger.isEnabledFor(level):
        return
    for name, value in fields.items():
        if isinstance(value, str) and name != "stack":
            fields[name] = one_line(value)
    arguments = [fields] if fields else []  # `logging` takes an empty mapping for a value
    logger.log(
        level, text, *arguments, extra={"event": event, **fields}, exc_info=exc_info, stacklevel=2
    )
