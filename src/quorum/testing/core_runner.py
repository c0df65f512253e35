"""`simulate`: runs a state machine and its clients in simulated clusters under faults."""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from random import Random
from typing import Any, TypeVar

import trio
from attrs import evolve

from quorum.config import Config
from quorum.objects.replicated_object import Replicated
from quorum.testing.client import Client
from quorum.testing.client_tasks import COMPLETED, ClientTasks
from quorum.testing.machine_under_test import MachineUnderTest, in_sessions, without_sessions
from tests.simulation.raft.world.faults import Faults, draw_config
from tests.simulation.raft.world.pages import write
from tests.simulation.raft.world.report import Report
from tests.simulation.raft.world.trial import prepare
from quorum.testing.runner import SimulationFailed
from quorumkit.system import require_real_threads

M = TypeVar("M")

SEED = "SIMULATE_SEED"
"""The environment variable that selects one seed, to repeat its run."""




def simulate(
    machine: Callable[[], M],
    *,
    workload: Callable[[Client[M]], Awaitable[object]],
    seeds: Iterable[int] = range(20),
    invariant: Callable[[M], object] | None = None,
    outcome: Callable[[Sequence[M], dict[str, Any]], object] | None = None,
    clients: int = 3,
    nodes: int = 3,
    steps: int = 600,
    seconds: float | None = None,
    faults: Faults | None = None,
    config: Config | None = None,
    pages: str | os.PathLike[str] = ".quorum",
) -> Report:
    """Run a state machine and its clients in simulated clusters with crashes and lost messages.

    Every replica must give the same results, and reach the same state, as a state machine that is
    fed each command once. The guarantees of `quorum` are checked as well. At the end of each run a
    majority is repaired and must agree. A seed determines its whole run, as long as state machine
    and workload use no clock, no randomness of their own, and no order of sets.

    Args:
        machine: makes an empty state machine, or a new object with commands (see `open_replica`);
            called for every start of a server.
        workload: the work of a client, which is repeated: it calls the cluster, looks at the
            results, and raises (`assert`) if they are impossible. Errors that a cluster under
            faults may raise (`NotLeader`, `Indeterminate`, ...) only end one repetition.
        seeds: one run each; a run takes about 50 ms.
        invariant: called with a replica's state machine after every run of commands that it
            applied, and after every snapshot that it restored; raises if the state is impossible.
        outcome: called at the end of each run with all state machines that are up to date, and
            with the notes of the clients (`Client.notes`).
        clients: the number of clients.
        nodes: the number of voters at the start.
        steps: steps of servers under faults in each run, at least.
        seconds: virtual seconds under faults in each run, at least. Without it a run lasts for a
            few seconds (`Report.shortest`), so nothing in it expires that lives longer: use several
            times the longest time to live in your state. There is a warning if commands take a
            `Moment` and this is None.
        faults: the faults that may happen; None: drawn from the seed.
        config: the settings of the servers; None: drawn from the seed, with small limits.
        pages: the directory for pages that show a failed run in a browser.

    Returns:
        Counts of steps, calls and faults, and the virtual time of the runs.

    Raises:
        SimulationFailed: the run of a seed failed; no further seeds are run.

    """
    require_real_threads()
    if trio.lowlevel.in_trio_run():
        raise RuntimeError("simulate runs an event loop: call it from `def`, not `async def`")

    def play(seed: int, *, trace: bool = False) -> Report:
        tried = MachineUnderTest(in_sessions(machine), invariant=invariant, outcome=outcome)
        trial = prepare(
            seed,
            steps=steps,
            nodes=nodes,
            workload=tried,
            faults=faults,
            config=_config_for(tried, config or draw_config(Random(seed))),
            trace=trace,
            seconds=seconds or 0.0,
        )
        trial.clients = False
        ClientTasks(trial, workload, clients, tried.history).run()
        return trial.found

    total = _run_seeds(play, seeds, Path(pages))
    if seconds is None:
        _warn_if_time_matters(machine, total.shortest)
    return total


def _config_for(tried: MachineUnderTest, config: Config) -> Config:
    """Turn on forwarding for a replicated object, as `open_replica` does."""
    if isinstance(without_sessions(tried.machine()), Replicated):
        return evolve(config, forward=True)
    return config


def _run_seeds(play: Callable[..., Report], seeds: Iterable[int], pages: Path) -> Report:
    """Run each seed and add up the reports; raise `SimulationFailed` at the first violation."""
    total = Report()
    for seed in (int(os.environ[SEED]),) if SEED in os.environ else seeds:
        report = play(seed)
        if report.violations:
            again = play(seed, trace=True)
            raise _failure(report, again, pages) from report.violations[0].cause
        total.add(report)
    if not total.operations[COMPLETED]:
        raise SimulationFailed(
            f"no client completed its workload in {total.seeds} seeds, so nothing was tested: "
            f"{dict(total.operations)}"
        )
    return total


def _warn_if_time_matters(machine: Callable[[], object], shortest: float) -> None:
    """Warn the caller of `simulate` that the runs may be too short for anything to expire."""
    made = without_sessions(in_sessions(machine)())
    if isinstance(made, Replicated) and made.uses_moments:
        warnings.warn(
            f"{type(made.state).__name__} has commands that take a Moment, but the shortest run "
            f"lasted for {shortest:.1f} s of virtual time: pass `seconds`, several times the "
            f"longest time to live, or 0 if nothing expires",
            stacklevel=3,
        )


def _failure(report: Report, again: Report, pages: Path) -> SimulationFailed:
    """Return the error for a seed's first fault, and write its traced run as pages."""
    (seed,) = report.digests
    finding = report.violations[0]
    repeat = f"{SEED}={seed} {_command()}"
    lines = [
        f"seed {seed}: {finding.promise}: {finding.detail}",
        f"  after {finding.step} steps, {finding.time:.3f} s of virtual time",
    ]
    if again.violations:
        again.violations[0].replay = repeat
        pages.mkdir(parents=True, exist_ok=True)
        write(pages, again)
        lines.append(f"  watch it: {(pages / f'seed-{seed}-play.html').absolute()}")
    lines.append(f"  repeat it: {repeat}")
    if again.digests != report.digests:
        lines.append(
            "  the repetition was different: state machine or workload use a clock, randomness or "
            "the order of a set; use `client.random`"
        )
    return SimulationFailed("\n".join(lines))


def _command() -> str:
    """Return the command that runs the present program or test again."""
    test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
    return f"python -m pytest '{test}'" if test else f"python {' '.join(sys.argv)}"
