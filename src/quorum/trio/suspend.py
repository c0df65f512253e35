"""Suspends a task until it is rescheduled or cancelled, at a lower cost than trio's function.

Trio's `wait_task_rescheduled` creates two coroutines and a message for the scheduler in each call.
That is a fifth of the cost of a request in a large batch. Our message is always the same, so it is
created once and reused. Trio does not promise that this works. So `reusing_message` checks trio's
behaviour at import, and falls back to trio's function if the behaviour is not as expected.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from contextlib import closing, suppress
from functools import partial
from types import coroutine
from typing import Any

import outcome
from trio.lowlevel import Abort, wait_task_rescheduled


def reusing_message(wait: Callable[[], Any]) -> Callable[[], Awaitable[Any]]:
    """Return a faster `wait` if it only yields one constant message and unwraps the reply."""

    @coroutine
    def faster() -> Generator[Any, Any, Any]:
        return (yield message).unwrap()

    with suppress(Exception), closing(wait()) as first, closing(wait()) as second:
        message, result = first.send(None), object()
        # The messages are equal and hashable, so we take them to be immutable and safe to reuse.
        if {message} == {second.send(None)}:
            try:
                first.send(outcome.Value(result))
            except StopIteration as end:
                return faster if end.value is result else wait
    return wait


suspend = reusing_message(partial(wait_task_rescheduled, lambda _: Abort.SUCCEEDED))
