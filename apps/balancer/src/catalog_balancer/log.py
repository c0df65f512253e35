"""Logging for this package, which shares the registry's logger."""

import logging
from functools import partial
from typing import Final

import quorumkit

log_event: Final = partial(quorumkit.log_event, logging.getLogger("catalog"))
