"""The names of 0.5 that have moved still work, so that `except quorum.Overloaded` fails no call."""

import pytest

import quorum
from quorum import blocking, errors, lowlevel
from quorum.batteries import Counter


@pytest.mark.parametrize(("home", "name"), [(errors, "Overloaded"), (lowlevel, "open_replica")])
def test_a_moved_name_works_and_warns(home, name):
    """The warning names the new module."""
    with pytest.warns(DeprecationWarning, match=f"moved to {home.__name__}"):
        assert getattr(quorum, name) is getattr(home, name)
    assert name not in dir(quorum)


def test_peek_works_outside_trio_and_warns(tmp_path):
    """In trio it returned its result without `await`, so there it is refused."""
    with blocking.serve(Counter(), directory=tmp_path) as counter:
        counter.do(Counter.add, 2)
        with pytest.warns(DeprecationWarning, match="`look`"):
            assert 2 == counter.peek(Counter.get)  # type: ignore[attr-defined]
        with pytest.raises(AttributeError, match=r"await replica\.look"):
            _ = counter.inner.peek  # type: ignore[attr-defined]
