"""The log of this package. It shares the logger of the registry, which programs configure."""

import logging
from functools import partial
from typing import Final

import quorumkit

log_event: Final = partial(quorumkit.log_event, logging.getLogger("catalog"))
