"""The quorumkit pytest plugin, which provides the `quorum_cluster` fixture.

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

    `quorum_cluster(Counter)` takes a replicated class, which may be a `catalog` registry, and
    returns a `pytest_quorumkit.cluster.Cluster` that has elected a leader. In an asyncio test,
    await the result. `servers=` defaults to 3. Other keyword arguments are passed to `open_cluster`
    in `quorum.testing` or `catalog.testing`.

    The servers stop at teardown, which reports an error if a server failed or the replicas
    diverged.
    """
    from pytest_quorumkit.cluster import start_cluster  # noqa: PLC0415 - see above

    with ExitStack() as stack:
        yield partial(start_cluster, stack)
