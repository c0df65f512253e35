"""Calls in the other direction: from the trio thread to user-supplied callbacks.

A callback, such as one that discovers seeds, uses the application's own libraries. It must
therefore run where the rest of the application does: in the asyncio event loop, or in a thread that
may block.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial, wraps
from inspect import isawaitable, iscoroutinefunction, unwrap
from typing import Any, Final, TypeAlias, TypeVar

import trio
from outcome import Error, Outcome, Value

T = TypeVar("T")

CLEANUP_SECONDS_MAX: Final = 5.0
"""How long trio waits for the cleanup of an asyncio task that it has cancelled."""

TRANSPORT_ARGUMENTS: Final = ("open_port",)
"""Arguments whose functions return trio streams, and therefore run in the trio thread."""

Adapt: TypeAlias = Callable[[Callable[..., Any]], Callable[..., Awaitable[Any]]]
"""Takes a function of the user, and returns an async function with which trio calls it."""


class TaskCancelled(RuntimeError):
    """asyncio cancelled the task running a user's function, as `asyncio.run` does on exit."""


class UserLoop:
    """The asyncio event loop that was running when this object was created."""

    def __init__(self, cleanup_seconds: float = CLEANUP_SECONDS_MAX) -> None:
        self._cleanup_seconds = cleanup_seconds
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()

    def adapt(self, function: Callable[..., Any]) -> Callable[..., Awaitable[Any]]:
        """Wrap a function for trio. Each call is a task in this loop, cancelled with its caller."""

        @wraps(function)
        async def call(*args: object) -> Any:
            return await self._run(partial(function, *args))

        return call

    async def _run(self, function: Callable[[], Any]) -> Any:
        token = trio.lowlevel.current_trio_token()
        done = trio.Event()
        tasks: list[asyncio.Task[Outcome[Any]]] = []

        def report(_task: object) -> None:
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(done.set)

        def start() -> None:
            tasks.append(asyncio.create_task(_outcome_of(function)))
            tasks[0].add_done_callback(report)

        def cancel() -> None:
            tasks[0].cancel()

        self._loop.call_soon_threadsafe(start, context=self._context)
        try:
            await done.wait()
        except trio.Cancelled:
            # Wait for its `finally` blocks, so that the next call does not overlap with this one.
            with suppress(RuntimeError), trio.move_on_after(self._cleanup_seconds, shield=True):
                self._loop.call_soon_threadsafe(cancel)  # it raises if the loop is closed
                await done.wait()
            raise
        if tasks[0].cancelled():
            raise TaskCancelled("asyncio has cancelled the task that ran this function")
        return tasks[0].result().unwrap()


async def _outcome_of(function: Callable[[], Any]) -> Outcome[Any]:
    try:
        result = function()
        return Value(await result if isawaitable(result) else result)
    except Exception as error:  # noqa: BLE001 - the trio task raises it
        return Error(error)


def is_async(function: Callable[..., Any]) -> bool:
    """Return whether a function is defined with `async def`, even behind a decorator."""
    return any(map(iscoroutinefunction, (function, unwrap(function), type(function).__call__)))


def in_thread(function: Callable[..., Any]) -> Callable[..., Awaitable[Any]]:
    """Wrap a function so that trio runs it in a thread, which is abandoned on cancellation.

    A threaded program has no event loop of its own, so async functions run on trio instead.
    """
    if is_async(function):
        return function

    @wraps(function)
    async def call(*args: object) -> Any:
        result = await trio.to_thread.run_sync(function, *args, abandon_on_cancel=True)
        return await result if isawaitable(result) else result

    return call


def adapted(argument: Any, adapt: Adapt) -> Any:
    """Return an argument with its functions adapted. It may be a function, or a list of values."""
    if callable(argument):
        return adapt(argument)
    if isinstance(argument, list | tuple | set) and any(map(callable, argument)):
        return [adapted(item, adapt) for item in argument]
    return argument


def call_adapted(
    function: Callable[..., T],
    args: Sequence[object],
    kwargs: Mapping[str, object],
    convert: Callable[[Any, Adapt], Any],
    adapt: Adapt,
) -> T:
    """Call a function after `convert`, such as `adapted`, has replaced each of its arguments."""
    keywords = {
        name: argument if name in TRANSPORT_ARGUMENTS else convert(argument, adapt)
        for name, argument in kwargs.items()
    }
    return function(*(convert(argument, adapt) for argument in args), **keywords)
