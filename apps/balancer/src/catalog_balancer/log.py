"""The log of this package. It shares the logger of the registry, which programs configure."""

import logging
from functools import partial
from typing import Final

from quorumkit import event_log

log_event: Final = partial(event_log.log_event, logging.getLogger("catalog"))
