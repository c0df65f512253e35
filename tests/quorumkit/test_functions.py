"""One check finds every function whose body a call does not run."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Iterator
from functools import partial, wraps
from itertools import product
from typing import Any

import pytest

from quorumkit._functions import Binder, is_deferred


def plain() -> Iterator[int]:
    return iter([1])


def generator() -> Iterator[int]:
    yield 1


async def coroutine() -> int:
    return 1


async def async_generator() -> AsyncIterator[int]:
    yield 1


@pytest.mark.parametrize("function", [plain, generator, coroutine, async_generator])
def test_async_functions_and_generators_are_detected_through_wrappers(function: Any) -> None:
    """A decorated function and a partial are judged as the function is."""
    decorated = wraps(function)(lambda: function())  # noqa: PLW0108 - it hides the kind
    for variant in function, decorated, partial(function):
        assert is_deferred(variant) == (function is not plain)


@pytest.mark.parametrize(
    "function",
    [lambda a, b=2, *, c=3: None, lambda a, /, *b, **c: None, lambda *, b, a=1: None],
    ids=["usual", "variadic", "keywords"],
)
def test_a_binder_agrees_with_inspect(function):
    """It gives the same arguments, and refuses the same calls."""
    signature = inspect.signature(function)
    for count, names in product(range(4), ("", "a", "b", "ba", "c", "cab", "ad")):
        args, kwargs = range(10, 10 + count), {name: name for name in names}
        try:
            expected = signature.bind(*args, **kwargs)
        except TypeError:
            with pytest.raises(TypeError):
                Binder(signature).bind(args, kwargs)
        else:
            expected.apply_defaults()
            assert [*Binder(signature).bind(args, kwargs).items()] == [*expected.arguments.items()]
