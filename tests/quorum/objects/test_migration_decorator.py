"""A migration that would never run is refused."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from functools import cache, wraps
from typing import Any

import attrs
import pytest

from quorum import Replicated, command, migration


def generator(self: object) -> Iterator[object]:
    yield self


async def async_generator(self: object) -> AsyncIterator[object]:
    yield self


async def coroutine(self: object) -> object:
    return self


def traced(method: Any) -> Any:
    return wraps(method)(lambda self: method(self))  # noqa: PLW0108 - it hides the method's kind


def new_method() -> Any:
    return lambda _self: None


@pytest.mark.parametrize("method", [generator, async_generator, coroutine])
def test_a_method_whose_body_a_call_does_not_run_is_refused(method: Any) -> None:
    """The cluster would switch to the version, and leave the state as it was."""
    for each in method, traced(method):
        with pytest.raises(TypeError, match="must be synchronous, have no `yield`"):
            migration(2)(each)


@pytest.mark.parametrize("decorator", [cache, classmethod, staticmethod])
def test_what_is_not_a_function_is_refused(decorator: Any) -> None:
    """The class would not show it as a migration."""
    with pytest.raises(TypeError, match="Remove that decorator"):
        migration(2)(decorator(new_method()))


@pytest.mark.parametrize("decorator", [cache, classmethod])
def test_a_decorator_that_hides_a_migration_is_refused(decorator: Any) -> None:
    """A decorator above `@migration` replaces the marked function."""

    @attrs.define
    class Jobs:
        count: int = 0
        count_jobs = decorator(migration(2)(new_method()))

        @command
        def add(self) -> None:
            self.count += 1

    with pytest.raises(TypeError, match="Remove that decorator"):
        Replicated(Jobs())


def test_a_second_version_does_not_replace_the_first() -> None:
    """The method would not run at the version of the inner mark."""
    with pytest.raises(TypeError, match="is a migration already"):
        migration(3)(migration(2)(new_method()))


def test_a_decorator_without_wraps_cannot_hide_a_migration() -> None:
    """The cluster would switch to the version without it. Below `@migration` it does no harm."""

    def logged(method: Any) -> Any:
        return lambda self: method(self)  # noqa: PLW0108 - it hides the mark

    @attrs.define
    class Jobs:
        count: int = 0

        @command
        def add(self) -> None:
            self.count += 1

        @migration(2)
        @logged
        def count_jobs(self) -> None:
            self.count = 1

    @attrs.define
    class LaterJobs(Jobs):
        @logged
        @logged
        @migration(3)
        def count_again(self) -> None:
            self.count = 2

    assert Replicated(Jobs()).version == 2
    with pytest.raises(TypeError, match=r"hides the migration LaterJobs\.count_again"):
        Replicated(LaterJobs())
