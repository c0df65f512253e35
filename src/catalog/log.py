"""The log of this package; see `quorumkit.event_log`."""

import logging
from functools import partial
from typing import Final

from quorumkit import event_log

log_event: Final = partial(event_log.log_event, logging.getLogger("catalog"))
