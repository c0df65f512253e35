"""The base class for errors that state a request's outcome, and exception helpers.

The code that raises an error knows what went wrong. Whether the request took effect follows from
the error's class, so the class appends that sentence:

    Unavailable("no leader is known")  # prints as: no leader is known. Nothing was written.

To quote one error in another, or to send it to another process, use `reason_of`. Otherwise the
inner error's outcome would be duplicated, or even wrong: the last attempt of a call may have
written nothing even though an earlier attempt did.
"""

from __future__ import annotations

from typing import Final, overload

NOT_WRITTEN: Final = "Nothing was written."
IN_DOUBT: Final = "The request may have happened, or may yet: read the state before a retry."


class ErrorWithOutcome(Exception):
    """An error whose message is its `reason`, followed by its `outcome`."""

    outcome: str = ""
    """The sentence that states the request's outcome."""

    @property
    def reason(self) -> str:
        """The problem and its remedy, without the outcome."""
        return super().__str__()

    def __str__(self) -> str:
        return with_outcome(self.reason, self.outcome)


class InterruptedRequest(ErrorWithOutcome):
    """An error that can interrupt a request either before or after it was sent."""

    def __init__(self, *args: object, in_doubt: bool = True) -> None:
        super().__init__(*args)
        self.in_doubt = in_doubt
        """True if the request may have taken effect, or still may."""
        self.outcome = IN_DOUBT if in_doubt else NOT_WRITTEN


def with_outcome(reason: str, outcome: str) -> str:
    """Join a reason and the sentence that says what became of the request."""
    if not outcome:
        return reason
    return f"{reason.rstrip('.')}. {outcome}" if reason else outcome


def reason_of(error: BaseException) -> str:
    """Return an error's message, without the outcome sentence that its class appends."""
    return error.reason if isinstance(error, ErrorWithOutcome) else str(error)


@overload
def first_error(error: Exception) -> Exception: ...
@overload
def first_error(error: BaseException) -> BaseException: ...
def first_error(error: BaseException) -> BaseException:
    """Return the first error in nested exception groups, or `error` if it is not a group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
