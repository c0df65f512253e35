"""Tests of quorum.pending._futures: each callback gets the outcome, without an event loop."""

from __future__ import annotations

import pytest

from quorum.errors import Stopped
from quorum.pending._futures import Future, SharedFuture, stopped


@pytest.mark.parametrize("kind", [Future, SharedFuture])
def test_a_callback_may_come_before_or_after_the_result(kind):
    """It is called once in both cases."""
    early, late, outcomes = kind(), kind(), []
    early.then(outcomes.append)
    early.settle(1)
    late.settle(2)
    late.then(outcomes.append)

    assert [result.unwrap() for result in outcomes] == [1, 2]


def test_each_reader_gets_an_error_of_its_own():
    """This includes a reader that comes after the failure."""
    future, outcomes, errors = SharedFuture(), [], set()
    future.then(outcomes.append)
    future.then(outcomes.append)
    future.fail(stopped)
    future.then(outcomes.append)

    for result in outcomes:
        with pytest.raises(Stopped) as caught:
            result.unwrap()
        errors.add(caught.value)
    assert len(errors) == 3
