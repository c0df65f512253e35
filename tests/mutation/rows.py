"""A mutation, or *row*: a deliberately broken rule, and the checks that must detect it.

A row is a function that temporarily patches the library to break one rule. Its docstring describes
the bug in one sentence. `@broken` names the checks (*watchers*) that must detect it: seeded
simulations, the exhaustive search, a crash injected at every effect, or a named test.
"""

from __future__ import annotations

import inspect
import multiprocessing
import os
import re
import sys
from collections.abc import Callable, Iterable
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Protocol

import pytest
from attrs import field, frozen

from tests.simulation.raft.crash_points import crash_points, play
from tests.simulation.raft.exhaustive import Budget, Search
from tests.simulation.raft.world import run
from tests.simulation.raft.world.invariants import Violation

ROOT = Path(__file__).resolve().parent.parent.parent

SEEDS_MAX = 300
"""The limit on seeds per row. Rows need under 100, but draws change with the simulator.

A fault that needs more gets an aimed test instead: a seed that was chosen for it would show it only
until the next change of the simulator.
"""

STEPS = 400

SECONDS_MAX = 300
"""The timeout of a test that runs in a separate process."""

CAUGHT = 70
"""The status of a process whose test failed. That of pytest, 1, is also the status of a crash."""


@frozen
class Verdict:
    """The result of one watcher for a broken rule."""

    by: str
    """The watcher's name, and the violation that it found or expected."""
    caught: bool
    seeds: int = 0
    """Seeds that it took; 0 where seeds play no part."""


class Watcher(Protocol):
    """A check that must detect a broken rule."""

    def watch(self, row: Row) -> Verdict:
        """Run the check with the row's rule broken, then undo the patch."""
        ...


@frozen
class Row:
    """One broken rule."""

    break_rule: Callable[[pytest.MonkeyPatch], None]
    watchers: tuple[Watcher, ...]

    @property
    def name(self) -> str:
        """The row's name on the command line."""
        return self.break_rule.__name__

    @property
    def pitfall(self) -> str:
        """The mistake, in words."""
        return " ".join((self.break_rule.__doc__ or "").split())

    def verdicts(self) -> list[Verdict]:
        """Run each watcher and return the results."""
        return [watcher.watch(self) for watcher in self.watchers]


def broken(*watchers: Watcher) -> Callable[[Callable[[pytest.MonkeyPatch], None]], Row]:
    """Make a row of a function that breaks a rule."""
    return lambda break_rule: Row(break_rule, watchers)


@frozen
class Seeds:
    """Simulates seed after seed until one violates an invariant that depends on the rule."""

    promises: str
    """A regular expression for the names of those invariants."""
    options: dict[str, Any] = field(factory=dict)
    """For `run`: most rows are found by seeds as they come, some need a certain mix of faults."""

    def watch(self, row: Row) -> Verdict:
        """See `Watcher.watch`."""
        with pytest.MonkeyPatch.context() as patch:
            row.break_rule(patch)
            for count in range(1, SEEDS_MAX + 1):
                report = run(count, **{"steps": STEPS, **self.options})
                # A run ends at its first violation, which may be another consequence of the fault.
                promise = report.violations[0].promise if report.violations else ""
                if promise and re.search(self.promises, promise):
                    return Verdict(f"simulation: {promise}", caught=True, seeds=count)
        return Verdict(f"simulation: {self.promises}", caught=False, seeds=SEEDS_MAX)


@frozen
class Orders:
    """The search of every order of events of a few servers, up to a depth."""

    promise: str
    nodes: int
    events: int
    """The length of the shortest history that shows it."""
    budget: dict[str, Any] = field(factory=dict)

    def watch(self, row: Row) -> Verdict:
        """See `Watcher.watch`."""
        least = {"requests": 0, "heartbeats": 0, "crashes": 0, "repeats": 0, "timeouts": 1}
        search = Search(self.nodes, Budget(**{**least, **self.budget}))
        with pytest.MonkeyPatch.context() as patch:
            row.break_rule(patch)
            search.run(self.events)
        found = search.violation
        by = f"every order of {self.events} events: {self.promise}"
        return Verdict(by, found is not None and found.promise == self.promise)


@frozen
class CrashPoints:
    """The scripted history with a crash at every effect; without a crash nothing must show."""

    def watch(self, row: Row) -> Verdict:
        """See `Watcher.watch`."""
        points = list(crash_points())
        with pytest.MonkeyPatch.context() as patch:
            row.break_rule(patch)
            play()
            for point in reversed(points):
                try:
                    play(point)
                except Violation as violation:
                    return Verdict(f"a crash at every effect: {violation.promise}", caught=True)
        return Verdict("a crash at every effect", caught=False)


@frozen
class Scenario:
    """A test of `tests/quorum/core` that must fail. It runs in this process, which is faster."""

    module: str
    test: str

    def watch(self, row: Row) -> Verdict:
        """See `Watcher.watch`."""
        names = vars(import_module("tests.quorum.core.conftest"))
        module = f"tests.quorum.core.test_{self.module}"
        if find_spec(module) is None:
            module = f"tests.quorum.core.extensions.test_{self.module}"
        names = names | vars(import_module(module))

        def call(name: str) -> Any:
            function = inspect.unwrap(names[name])
            return function(*map(call, inspect.signature(function).parameters))

        call(f"test_{self.test}")  # it passes while the rule is intact
        by = f"{module.replace('.', '/')}.py::test_{self.test}"
        with pytest.MonkeyPatch.context() as patch:
            row.break_rule(patch)
            try:
                call(f"test_{self.test}")
            except Exception:  # noqa: BLE001 - pytest reports any error as a failure, too
                return Verdict(by, caught=True)
        return Verdict(by, caught=False)


@frozen
class Named:
    """A test, by its name: run in a process of its own, it must fail."""

    test: str
    rows: str = "tests.mutation.table"
    """The module whose `ROWS` has the row."""

    def watch(self, row: Row) -> Verdict:
        """See `Watcher.watch`."""
        with pytest.MonkeyPatch.context() as patch:
            row.break_rule(patch)  # if this raises, the test has not noticed anything
        with TemporaryDirectory() as directory:
            log = Path(directory, "log")
            status = _in_a_process(_run_broken, self.rows, row.name, self.test, log)
            if status not in (pytest.ExitCode.OK, CAUGHT):
                said = log.read_text() if log.exists() else f"status {status}"
                raise RuntimeError(f"{self.test} could not be run: {said}")
        return Verdict(self.test, caught=status == CAUGHT)


def run_within(row: Row, test: str) -> int:
    """Run a pytest item in this process, with the row's rule broken; return pytest's status."""
    options = ["-qx", "-m", "", "--assert=plain", "--tb=line", "-p", "no:cacheprovider"]
    with pytest.MonkeyPatch.context() as patch:
        row.break_rule(patch)
        return pytest.main([test, *options, "--hypothesis-profile=mutation"])


def _run_broken(rows: str, name: str, test: str, log: Path) -> None:
    os.chdir(ROOT)
    with log.open("w") as file:
        os.dup2(file.fileno(), sys.stdout.fileno())
        os.dup2(file.fileno(), sys.stderr.fileno())
    status = run_within(import_module(rows).ROWS[name], test)
    sys.exit(CAUGHT if status == pytest.ExitCode.TESTS_FAILED else status)


def _in_a_process(function: Callable[..., None], *arguments: Any) -> int | None:
    """Return the exit status. The process is a copy of one that has done the slow imports."""
    context: Any = multiprocessing.get_context("spawn" if os.name == "nt" else "forkserver")
    context.set_forkserver_preload(["hypothesis", "tests.mutation.table", "catalog.testing"])
    process = context.Process(target=function, args=arguments)
    process.start()
    try:
        process.join(SECONDS_MAX)
    finally:
        process.kill()
        process.join()
    status: int | None = process.exitcode
    return status


def rows_of_this_run(names: Iterable[str]) -> list[str]:
    """Return all rows, or in CI one part of them. The run's seed, and so the commit, chooses it."""
    parts = int(os.environ.get("QUORUMKIT_MUTATION_PARTS", "1"))
    return [*names][int(os.environ["QUORUMKIT_SEED"]) % parts :: parts]
