"""Pauses between attempts."""

from __future__ import annotations

from itertools import islice
from random import Random

from quorumkit._tasks.backoff import pauses


def test_backoff_doubles_up_to_a_limit():
    """Jitter shortens each delay by at most half."""
    full = (1.0, 2.0, 4.0, 5.0, 5.0)

    found = list(islice(pauses(1.0, 5.0, Random(1)), len(full)))

    assert all(limit / 2 <= pause <= limit for limit, pause in zip(full, found, strict=True))
