"""Matches the requests of callers with their results. Like the core, it performs no I/O."""

from quorum.pending._futures import Future, SharedFuture
from quorum.pending._requests import Pending

__all__ = ["Future", "Pending", "SharedFuture"]
