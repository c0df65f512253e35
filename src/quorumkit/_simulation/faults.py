"""Injects random faults during a run and heals them at the end."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

import trio

from quorumkit._simulation.run import Run

KINDS: Final = ("crashes", "crashes", "partitions", "partitions", "losses", "repairs")
"""The kinds of faults, by their names in the report. A repeated one is more frequent."""

LOSS_MAX: Final = 0.3
"""The largest share of messages that is lost."""


class Target(Protocol):
    """A cluster into which faults can be injected."""

    def leaders(self) -> Sequence[str]:
        """Return the names of the nodes that lead, whose faults are the most instructive."""
        ...

    async def crash(self, name: str) -> None:
        """Stop a node, if it runs."""
        ...

    async def restart(self, name: str) -> None:
        """Start a node, unless it runs."""
        ...

    def partition(self, names: Sequence[str]) -> str:
        """Cut these nodes off from the others; return a description of what was cut."""
        ...

    def lose(self, share: float) -> None:
        """Drop this fraction of the messages."""
        ...

    def heal(self) -> None:
        """Heal all partitions and stop dropping messages."""
        ...


async def inject_faults(
    run: Run, target: Target, names: Sequence[str], *, seconds: float, interval: float
) -> None:
    """Inject a fault about every `interval`, for this many seconds; then repair all of them."""
    faults = _Faults(run, target, names, interval)
    async with trio.open_nursery() as outages:
        until = trio.current_time() + seconds
        while (due := trio.current_time() + interval * run.random.uniform(0.1, 2.0)) < until:
            await trio.sleep_until(due)
            faults.inject(outages)
        await trio.sleep_until(until)
        target.heal()
        faults.ended.set()
    run.faults.append(f"{trio.current_time():8.2f} s  all faults have ended")


class _Faults:
    """The faults of one run."""

    def __init__(self, run: Run, target: Target, names: Sequence[str], interval: float) -> None:
        self._run = run
        self._target = target
        self._names = names
        self._interval = interval
        self._down: list[str] = []
        self.ended = trio.Event()

    def inject(self, outages: trio.Nursery) -> None:
        """Draw one fault, and inject it."""
        run = self._run
        target = self._target
        random = self._run.random
        leaders = target.leaders()
        victim = random.choice(leaders if leaders and random.random() < 0.4 else self._names)
        kind = random.choice(KINDS)
        if kind == "repairs" or random.random() < 0.5:
            target.heal()
            run.note_fault("repairs", "the network is whole")
        if kind == "crashes" and victim not in self._down:
            self._down.append(victim)
            outages.start_soon(
                self._crash_and_restart, victim, self._interval * random.uniform(0.0, 5.0)
            )
        elif kind == "partitions":
            others = random.sample(self._names, random.randint(0, len(self._names) // 2))
            run.note_fault(kind, target.partition(sorted({victim, *others})))
        elif kind == "losses":
            share = random.uniform(0.0, LOSS_MAX)
            target.lose(share)
            run.note_fault(kind, f"{share:.0%} of the messages are lost")

    async def _crash_and_restart(self, name: str, seconds: float) -> None:
        self._run.note_fault("crashes", f"{name} crashes")
        await self._target.crash(name)
        with trio.move_on_after(seconds):
            await self.ended.wait()
        self._run.note_fault("restarts", f"{name} restarts")
        await self._target.restart(name)
        self._down.remove(name)


def describe_partition(names: Sequence[str], *, one_way: bool = False) -> str:
    """Return the description of a partition for the list of faults."""
    traffic = "messages" if one_way else "connections"
    return f"all {traffic} from {', '.join(names)} to the others are cut"
