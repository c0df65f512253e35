"""None of our simulators passes because it reached a limit, or because nothing happened."""

from importlib import import_module

import pytest
import trio

from tests.simulation.__main__ import main
from tests.simulation.client.run import run as run_client
from tests.simulation.raft.world import Report
from tests.simulation.raft.world.invariants import Violation
from tests.simulation.watches.application import describe
from tests.simulation.watches.world import Reader

SEARCH_LIMIT = "quorum.testing._linearizability.STATES_MAX"


@pytest.mark.parametrize(
    ("line", "limit", "message"),
    [
        ("raft --exhaustive --seconds 0", "", "Lower --depth"),
        ("raft --exhaustive --depth 0", "", "no event to try"),
        ("raft --seeds 2 --steps 50", SEARCH_LIMIT, "undecided: use fewer --steps"),
        ("gossip --seconds 0", "", "nothing was checked"),
        ("api --seeds 1", "tests.simulation.api.run.SECONDS_MAX", "has not ended"),
        ("platform --seeds 1", "tests.simulation.api.run.SECONDS_MAX", "has not ended"),
        pytest.param(
            "registry --seeds 1 --length 0",
            SEARCH_LIMIT,
            "SearchLimitExceeded",
            marks=pytest.mark.long,
        ),
    ],
)
def test_a_simulator_fails_at_its_limit(monkeypatch, capsys, line, limit, message):
    for process_setting in ("gc.freeze", "gc.set_threshold", "logging.disable"):
        monkeypatch.setattr(process_setting, lambda *_: None)
    if limit:
        module, _, name = limit.rpartition(".")
        monkeypatch.setattr(import_module(module), name, 0)

    assert 1 == main(line.split())
    assert message in "".join(capsys.readouterr())


@pytest.mark.parametrize("name", ["raft", "api", "platform", "registry"])
def test_a_simulator_needs_a_seed(name):
    with pytest.raises(SystemExit, match="2"):
        main([name, "--seeds", "0"])


def test_raft_runs_without_a_commit_are_undecided():
    assert "nothing was committed" in Report(seeds=1).why_undecided


@pytest.mark.parametrize(
    ("limit", "message"), [("STEPS", "nothing was checked"), ("TIMEOUT", "has ended at")]
)
def test_the_client_simulator_fails_at_its_limit(monkeypatch, limit, message):
    monkeypatch.setattr(f"tests.simulation.client.run.{limit}", 0)
    with pytest.raises(Violation, match=message):
        run_client(1)


@pytest.mark.parametrize("results", [[], [1]], ids=["silent", "stalled"])
async def test_the_watch_simulator_fails_at_its_timeout(autojump_clock, nursery, results):
    """The read is right, and the watch has yielded nothing wrong."""

    class Handle:
        async def read(self, _query):
            return 2

        async def watch(self, _query):
            for result in results:
                yield result
            await trio.sleep_forever()

    reader = Reader("client", Handle(), None)
    nursery.start_soon(lambda: reader.watch(mutates=False))
    with pytest.raises(AssertionError, match="client: watch has"):
        await reader.check([describe(1), describe(2)])
