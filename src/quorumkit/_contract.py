"""The errors that both cores raise when a driver violates their contract."""

from __future__ import annotations

from typing import Never

ROUNDING = 1e-6
"""A time that is at most this many seconds before the last one counts as equal to it."""

DISCARD_HINT = "The step is only partly done: discard this core, and correct its driver"
"""The end of each error that a core raises in the middle of a step."""


def invalid_time(now: float, last: float) -> ValueError:
    """Return the error for a step whose time is not finite, or has gone backwards."""
    return ValueError(
        f"now={now} is not a finite time from that of the last step ({last}) on: use one monotonic "
        f"clock, such as time.monotonic"
    )


def foreign(value: object, expected: str) -> TypeError:
    """Return the error for an object that the core does not know."""
    kind = type(value)
    return TypeError(f"a {kind.__module__}.{kind.__qualname__} is not {expected}. {DISCARD_HINT}")


def raise_unknown_type(value: Never, expected: str) -> Never:
    """Raise `foreign`. As with `assert_never`, the type checker proves that no case is missing."""
    raise foreign(value, expected)
