"""A migration that would never run is refused."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from functools import wraps
from typing import Any

import pytest

from quorum import migration


def generator(self: object) -> Iterator[object]:
    yield self


async def async_generator(self: object) -> AsyncIterator[object]:
    yield self


async def coroutine(self: object) -> object:
    return self


def traced(method: Any) -> Any:
    return wraps(method)(lambda self: method(self))  # noqa: PLW0108 - it hides the method's kind


@pytest.mark.parametrize("method", [generator, async_generator, coroutine])
def test_a_generator_or_coroutine_is_refused_as_a_migration(method: Any) -> None:
    """The cluster would switch to the version, and leave the state as it was."""
    for variant in method, traced(method):
        with pytest.raises(TypeError, match="must be synchronous, have no `yield`"):
            migration(2)(variant)
