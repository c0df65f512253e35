"""The log of this package; see `quorumkit.event_log`."""

from __future__ import annotations

import logging
from functools import partial
from typing import Final

from quorumkit.event_log import log_event


def _add_prefix(record: logging.LogRecord) -> bool:
    """Name the source of a line, because many programs do not show the logger's name."""
    if hasattr(record, "event"):
        prefix = "Raft: node " if record.msg.startswith("%(server)s") else "Raft: "
        record.msg = prefix + record.msg
    return True


_logger = logging.getLogger("quorum")
_logger.addFilter(_add_prefix)

tell: Final = partial(log_event, _logger)
