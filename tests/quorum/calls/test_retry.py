"""Tests of quorum._calls.retry: attempts follow each other until one succeeds, or time is over."""

from __future__ import annotations

from random import Random

import pytest
import trio

from quorum import CommandFailed, Indeterminate, Stopped, Unavailable
from quorum._calls.retry import FinalError, retry
from quorum.errors import NotLeader, Overloaded, SessionExpired, Superseded


def attempts(*outcomes):
    """Return a function that raises or returns these in order, and repeats the last."""
    rest = list(outcomes)

    async def attempt():
        await trio.lowlevel.checkpoint()
        outcome = rest.pop(0) if len(rest) > 1 else rest[0]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    return attempt


async def test_attempts_are_retried_until_one_succeeds(autojump_clock):
    """Every retryable error leads to another attempt."""
    errors = (
        NotLeader("bob"),
        Overloaded("full"),
        Superseded("replaced"),
        Indeterminate("unknown"),
        Unavailable("no majority"),
        Stopped("stopped"),
    )
    assert 7 == await retry(attempts(*errors, 7), random=Random(1))


async def test_other_errors_end_the_attempts(autojump_clock):
    """They reach the caller as they are."""
    with pytest.raises(CommandFailed, match="sold out"):
        await retry(attempts(NotLeader(None), CommandFailed("sold out")), random=Random(1))


@pytest.mark.parametrize("in_doubt", [False, True])
async def test_a_final_error_tells_whether_an_attempt_is_indeterminate(autojump_clock, in_doubt):
    """The attempt itself does not know the earlier ones."""
    final = FinalError(lambda in_doubt: SessionExpired("over", never_happened=not in_doubt))
    first = Indeterminate("unknown") if in_doubt else NotLeader(None)
    with pytest.raises(SessionExpired) as caught:
        await retry(attempts(first, final), random=Random(1))
    assert in_doubt != caught.value.never_happened


@pytest.mark.parametrize(
    ("error", "writes", "never_happened", "text"),
    [
        (NotLeader(None), True, True, "Nothing was written"),
        (Indeterminate("unknown"), True, False, "may have happened"),
        (Indeterminate("unknown"), False, True, "Nothing was written"),
    ],
)
async def test_retries_are_bounded(autojump_clock, error, writes, never_happened, text):
    """The error says what became of the request, and contains the last error."""
    began = trio.current_time()
    with pytest.raises(Unavailable if never_happened else Indeterminate, match=text) as caught:
        await retry(attempts(error), random=Random(1), timeout=5.0, writes=writes)
    assert error.reason in str(caught.value)
    assert 4.0 <= trio.current_time() - began <= 5.0


async def test_a_late_attempt_is_cancelled_at_the_timeout(autojump_clock):
    """Its outcome is unknown."""
    with trio.fail_after(2), pytest.raises(Indeterminate, match="may have happened"):
        await retry(trio.sleep_forever, random=Random(1), timeout=5.0, waited=4.0)


async def test_a_short_timeout_is_not_reported_as_zero(autojump_clock):
    with pytest.raises(Unavailable, match=r"no success within 0\.\d+ s"):
        await retry(attempts(NotLeader(None)), random=Random(0), timeout=0.4)
