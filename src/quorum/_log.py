"""This package's logger; see `quorumkit._event_log`."""

from __future__ import annotations

import logging
from functools import partial
from typing import Final

from quorumkit import _event_log as event_log


def _add_prefix(record: logging.LogRecord) -> bool:
    """Name the source of a line, because many programs do not show the logger's name."""
    if hasattr(record, "event") and not record.msg.startswith("Raft: "):  # it may be forwarded
        prefix = "Raft: node " if record.msg.startswith("%(server)s") else "Raft: "
        record.msg = prefix + record.msg
    return True


_logger = logging.getLogger("quorum")
_logger.addFilter(_add_prefix)

log_event: Final = partial(event_log.log_event, _logger)
