"""The pytest plugin of quorumkit: the fixture `quorum_cluster`.

Pytest loads this module in every run, so it imports the library only when a test uses the fixture.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

import pytest

__all__ = ["quorum_cluster"]


@pytest.fixture
def quorum_cluster() -> Iterator[Callable[..., Any]]:
    """Start real servers in memory, which a test can kill, restart and partition.

    `quorum_cluster(Counter)` takes a replicated class, which may be a registry of `catalog`. It
    returns a `pytest_quorumkit.cluster.Cluster` that has a leader; await it in an asyncio test.
    `servers=` is 3 by default. Other keywords are those of `open_cluster` in `quorum.testing` or
    `catalog.testing`.

    The servers stop after the test, which then has an error if one failed or their states differ.
    """
    from pytest_quorumkit.cluster import start_cluster  # noqa: PLC0415 - see above

    with ExitStack() as stack:
        yield partial(start_cluster, stack)
