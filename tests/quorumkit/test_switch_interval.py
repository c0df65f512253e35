"""A server in a thread shortens the interpreter's switch interval while it runs."""

import sys

import pytest

from catalog import AgentConfig
from catalog.blocking import open_catalog
from quorum import blocking
from quorum.batteries import Counter
from quorumkit._system import DEFAULT_SWITCH_SECONDS, SWITCH_SECONDS


@pytest.fixture(autouse=True)
def default_interval():
    before = sys.getswitchinterval()
    sys.setswitchinterval(DEFAULT_SWITCH_SECONDS)
    yield
    sys.setswitchinterval(before)


def test_the_gil_switch_interval_is_short_until_the_last_server_stops(tmp_path):
    """The servers end in the order in which they began."""
    first = blocking.serve(Counter(), data_dir=tmp_path / "a").open()
    with blocking.serve(Counter(), data_dir=tmp_path / "b"):
        first.close()
        assert sys.getswitchinterval() == pytest.approx(SWITCH_SECONDS)
    assert sys.getswitchinterval() == pytest.approx(DEFAULT_SWITCH_SECONDS)


def test_a_catalog_server_shortens_the_gil_switch_interval_too():
    """It runs in a thread, like that of a class."""
    with open_catalog(AgentConfig.dev(bind="127.0.0.1:0")):
        assert sys.getswitchinterval() == pytest.approx(SWITCH_SECONDS)
    assert sys.getswitchinterval() == pytest.approx(DEFAULT_SWITCH_SECONDS)


def test_a_gil_switch_interval_set_by_the_application_is_preserved(tmp_path):
    """It may be set while a server runs, or before."""
    with blocking.serve(Counter(), data_dir=tmp_path):
        sys.setswitchinterval(0.001)
    with blocking.serve(Counter(), data_dir=tmp_path):
        assert sys.getswitchinterval() == pytest.approx(0.001)
