"""Structured logging: each record carries a message, plus its fields as attributes."""

from __future__ import annotations

import logging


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
    arguments = [fields] if fields else []  # `logging` takes an empty mapping for a value
    logger.log(
        level, text, *arguments, extra={"event": event, **fields}, exc_info=exc_info, stacklevel=2
    )
