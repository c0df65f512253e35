"""Workers with the same settings share one server. `test_leader_election.py` uses uvicorn."""

from functools import partial

import pytest

from benchmarks.raft.cluster import free_ports
from quorum import ConfigError, WrongDirectory, blocking
from quorum.batteries import Counter


@pytest.mark.parametrize("is_bundle", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_worker_goes_on_when_the_first_one_ends(tmp_path, monkeypatch, is_bundle):
    """Nothing is lost. In a bundle the server is a thread, which the second worker takes over."""
    if is_bundle:
        monkeypatch.setattr("sys.frozen", True, raising=False)
    (port,) = free_ports(1)
    settings = {"name": "ann", "directory": tmp_path / "new", "members": f"ann=127.0.0.1:{port}"}
    first = blocking.serve_and_connect(Counter(), timeout=60, **settings).open()
    with blocking.serve_and_connect(Counter(), timeout=60, **settings) as second:
        assert [1, 2] == [first.do(Counter.add), second.do(Counter.add)]
        assert second.is_ready()
        first.close()
        assert 3 == second.do(Counter.add)

    with pytest.raises(WrongDirectory):
        blocking.serve_and_connect(Counter(), cluster="other", **settings).open()


def test_the_server_of_workers_needs_a_fixed_port(tmp_path):
    """The other workers could not know which one the system has chosen."""
    with pytest.raises(ConfigError, match="fixed port"):
        blocking.serve_and_connect(
            Counter(), directory=tmp_path, name="a", members="a=[::1]:0"
        ).open()


@pytest.mark.long
def test_a_worker_is_not_ready_while_its_own_server_is_not(tmp_path):
    """That server waits to be added, and the worker's calls succeed through another machine."""
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    start = partial(blocking.serve_and_connect, members=f"ann={first}", timeout=60)
    with (
        start(Counter(), name="ann", directory=tmp_path / "ann") as ann,
        start(Counter(), name="bob", directory=tmp_path / "bob", listen=second) as bob,
    ):
        assert 1 == bob.do(Counter.add)
        assert (True, False) == (ann.is_ready(), bob.is_ready())
