"""The retry policy: retryable errors, backoff and the deadline.

Sessions, replicas and readers all retry their requests through `retry`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from math import inf
from random import Random
from typing import Final, TypeVar

import trio

from quorum.errors import (
    ChangeRefused,
    Indeterminate,
    ProposalError,
    QuorumError,
    Stopped,
    Unavailable,
)
from quorumkit._errors import reason_of
from quorumkit._tasks import backoff

T = TypeVar("T")

BACKOFF_MIN: Final = 0.01
"""Seconds before the second attempt; doubled for each that follows."""

BACKOFF_MAX: Final = 1.0
"""The maximum delay between attempts, in seconds."""


class FinalError(Exception):
    """An attempt failed, and no further one can succeed.

    `make_error` returns the error for the caller. Its argument is True if an earlier attempt may
    have taken effect.
    """

    def __init__(self, make_error: Callable[[bool], Exception]) -> None:
        super().__init__()
        self.make_error = make_error


async def retry(
    attempt: Callable[[], Awaitable[T]],
    *,
    random: Random,
    timeout: float = inf,
    waited: float = 0.0,
    writes: bool = True,
) -> T:
    """Call `attempt` until it returns, and return its result.

    Args:
        attempt: makes one request, and returns or raises within `timeout`. `Unavailable`,
            `Indeterminate` and `Stopped` lead to another attempt, `FinalError` and all other errors
            do not.
        random: varies the pauses, so that clients do not retry at the same moment.
        timeout: seconds after which it gives up. An attempt that begins late is cancelled then. The
            first one usually needs no cancel scope, which would slow each command.
        waited: seconds of the timeout that the caller has already spent in a queue.
        writes: False if the attempts change nothing, so that their outcome is never in doubt.

    Raises:
        Unavailable: the time is over, and no attempt has had an effect.
        Indeterminate: an attempt may have taken effect, and then the time was over, or another one
            was refused. A refusal says that nothing was written, which would not be true.

    """
    last_error: QuorumError | None = None
    started_at = trio.current_time() - waited
    in_doubt = False
    for pause in backoff_delays(random):
        try:
            if waited < BACKOFF_MIN:
                return await attempt()
            return await attempt_with_timeout(timeout - waited, attempt)
        except FinalError as final:
            raise final.make_error(in_doubt) from None
        except (Indeterminate, Stopped) as error:
            in_doubt = writes
            has_timed_out = not writes and trio.current_time() >= started_at + timeout
            # A timeout is less informative than the previous attempt's error.
            last_error = last_error if last_error and has_timed_out else error
        except Unavailable as error:
            last_error = error
        except (TypeError, ValueError, ChangeRefused) as error:
            if not in_doubt:
                raise
            raise indeterminate("a repetition of the request was refused", error) from error
        seconds = trio.current_time() - started_at
        if seconds + pause > timeout:
            raise unavailable(seconds, last_error, in_doubt=in_doubt) from last_error
        await trio.sleep(pause)
        waited = trio.current_time() - started_at
    raise AssertionError("pauses do not end")


async def attempt_with_timeout(seconds: float, attempt: Callable[[], Awaitable[T]]) -> T:
    """Make an attempt; cancel it and raise `Indeterminate` if it has not finished in time."""
    with trio.move_on_after(max(seconds, BACKOFF_MIN)):
        return await attempt()
    raise Indeterminate("the request has got no answer in time")


def backoff_delays(random: Random) -> Iterator[float]:
    """Yield retry delays in seconds for ever, using exponential backoff with jitter."""
    return backoff.pauses(BACKOFF_MIN, BACKOFF_MAX, random)


def unavailable(seconds: float, last_error: Exception, *, in_doubt: bool) -> ProposalError:
    """Return the error for a request that timed out, quoting its last attempt's error."""
    rounded = f"{seconds:.2g}" if seconds < 10 else f"{seconds:.0f}"
    summary = f"no success within {rounded} s"
    if in_doubt:
        return indeterminate(summary, last_error)
    return Unavailable(f"{summary}. The last error: {reason_of(last_error)}")


def indeterminate(summary: str, last_error: Exception) -> Indeterminate:
    """Return the error for a request that may have happened, whatever its last attempt says."""
    return Indeterminate(f"{summary}. The last error: {reason_of(last_error)}")
