"""How often an agent writes the results of its checks, and how long they count."""

from __future__ import annotations

import os
from collections import Counter
from time import time

import pytest
import trio

from catalog import HttpCheck, Service, Status, TtlCheck
from catalog._agent.local.persistence import RESULTS, RegistrationFiles, SavedRegistrations
from catalog._agent.local.registrations import LocalState
from catalog._agent.local.saver import Saver
from catalog._registry.services.values import Node
from tests.catalog.agent.local.fake_catalog import register

PROBE = HttpCheck("http://web/", id="c")


def local_state(*checks) -> LocalState:
    """Return the state of an agent with one service."""
    local = LocalState(Node("n", "10.0.0.1"))
    register(local, Service("web", checks=checks), now=0.0)
    return local


@pytest.mark.parametrize(
    ("checks", "expected"),
    [
        ((), {}),
        ((PROBE,), {"save_results": 1, "confirm_results": 9}),
        ((TtlCheck(60, id="c"),), {"save_results": 30}),
    ],
)
async def test_only_new_results_are_written(
    autojump_clock, monkeypatch, nursery, tmp_path, checks, expected
):
    """Each check passes every ten seconds for five minutes. That renews only a TTL."""
    writes: Counter[str] = Counter()

    async def count(function, *_args) -> None:
        writes[function.__name__] += 1
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(trio.to_thread, "run_sync", count)
    local = local_state(*checks)
    nursery.start_soon(Saver(local, RegistrationFiles(tmp_path, SavedRegistrations("n"))).run)
    await trio.sleep(1)
    for _ in range(30):
        for check in checks:
            local.report(check.id, Status.PASSING, now=trio.current_time())
        await trio.sleep(10)

    assert expected == writes


@pytest.mark.parametrize(("age", "counts"), [(80, True), (100, False)])
def test_the_result_of_a_probe_counts_for_90_s_after_its_confirmation(tmp_path, age, counts):
    """After a longer time the service may be gone."""
    local, files = local_state(PROBE), RegistrationFiles(tmp_path, SavedRegistrations("n"))
    local.report("c", Status.PASSING, now=0.0)
    files.save_results(local.results(now=0.0))
    os.utime(tmp_path / RESULTS, (time() - age,) * 2)

    assert counts == ("c" in files.load_results())
    files.confirm_results()
    assert Status.PASSING is files.load_results()["c"].status
