"""Matches callers' requests with their results. Like the core, it is sans-IO."""

from quorum.pending._futures import Future, SharedFuture
from quorum.pending._requests import Pending

__all__ = ["Future", "Pending", "SharedFuture"]
