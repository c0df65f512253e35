"""The names of 0.5 that have moved still work, so that `except quorum.Overloaded` fails no call."""

import pytest

import quorum
from quorum import blocking, errors, lowlevel
from quorum.batteries import Counter


@pytest.mark.parametrize(("home", "name"), [(errors, "Overloaded"), (lowlevel, "open_replica")])
def test_a_moved_name_works_and_warns(home, name):
    """The warning names the new module."""
    with pytest.warns(FutureWarning, match=f"moved to {home.__name__}"):
        assert getattr(quorum, name) is getattr(home, name)
    assert name not in dir(quorum)


def test_peek_works_outside_trio_and_warns(tmp_path):
    """In trio it returned its result without `await`, so there it is refused."""
    with blocking.serve(Counter(), directory=tmp_path) as counter:
        counter.do(Counter.add, 2)
        with pytest.warns(FutureWarning, match="`look`"):
            assert 2 == counter.peek(Counter.get)  # type: ignore[attr-defined]
        with pytest.raises(AttributeError, match=r"await replica\.look"):
            _ = counter.inner.peek  # type: ignore[attr-defined]


@pytest.mark.parametrize("module", ["quorum", "quorum.aio", "quorum.blocking"])
@pytest.mark.parametrize("use", ["from {0} import {1}", "import {0}; {0}.{1}"])
def test_serve_and_connect_names_its_replacement(module, use):
    """The hint survives both ways of importing."""
    with pytest.raises(ImportError, match=rf"{module}\.connect\(\).*quorum serve"):
        exec(use.format(module, "serve_and_connect"), {})
