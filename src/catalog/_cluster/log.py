"""This package's logger; see `quorumkit._event_log`."""

import logging
from functools import partial
from typing import Final

from quorumkit import _event_log as event_log

log_event: Final = partial(event_log.log_event, logging.getLogger("catalog"))
