"""Runs the demo's scenario, cleans up, and prints the result.

A signal, a crashed child or a timeout ends the scenario early. In each case all processes are
stopped and all files are removed before the result is printed.
"""

from __future__ import annotations

import json
import logging
import signal
import sys
from collections.abc import AsyncIterator
from math import inf
from pathlib import Path

import httpx
import trio
from attrs import frozen

import catalog
from catalog_agent.demo.cluster import Cluster
from catalog_agent.demo.display import Lines, showing
from catalog_agent.demo.panel import choose
from catalog_agent.demo.partition_story import PartitionStory
from catalog_agent.demo.processes import ChildDied, Supervisor
from catalog_agent.demo.scene import Scene, Summary
from catalog_agent.demo.story import CLIENTS, Story
from catalog_agent.demo.wan_story import WanStory
from catalog_agent.exit_status import DONE, FAILED, Failure, sentence
from quorumkit import RELOAD_SIGNALS, STOP_SIGNALS, first_error

REST_SECONDS = 360.0
"""The time limit for the whole demo, excluding the load phase. It suffices for a busy machine."""


@frozen
class Options:
    """The command-line options."""

    seconds: float = 5.0
    servers: int = 3
    """The number of servers in each data centre."""
    datacenters: int = 1
    partition: bool = False
    json: bool = False
    keep: Path | None = None
    stay: bool = False


def run(options: Options) -> int:
    """Run the demo; return the exit status.

    Raises:
        Failure: the directory cannot be used; nothing was started.

    """
    # The demo kills agents on purpose. Its clients' warnings about that would break up the display.
    logging.getLogger("catalog").setLevel(logging.ERROR)
    return trio.run(_main, options)


async def _main(options: Options) -> int:
    scene = Scene()
    display = Lines() if options.partition and not options.json else choose(quiet=options.json)
    interruption: signal.Signals | None = None
    with trio.open_signal_receiver(*STOP_SIGNALS, *RELOAD_SIGNALS) as signals:
        try:
            supervisor = Supervisor.open(options.keep)
        except (OSError, ValueError) as error:
            raise Failure(sentence(error)) from None
        try:
            async with showing(display, scene), trio.open_nursery() as nursery:

                async def interrupt(signals: AsyncIterator[int]) -> None:
                    nonlocal interruption
                    async for number in signals:
                        interruption = None if scene.staying else signal.Signals(number)
                        nursery.cancel_scope.cancel()

                nursery.start_soon(interrupt, signals)
                await _run_scenario(options, scene, supervisor)
                nursery.cancel_scope.cancel()
        except* (ChildDied, Failure, catalog.QuorumError, OSError, httpx.HTTPError) as group:
            scene.fail(sentence(first_error(group)))
        finally:
            supervisor.close()
    if interruption is not None:
        scene.fail(f"interrupted by {interruption.name}")
    return _summarize(options, scene, interruption)


async def _run_scenario(options: Options, scene: Scene, supervisor: Supervisor) -> None:
    limit = options.seconds + REST_SECONDS
    with trio.move_on_after(limit) as scope:
        async with trio.open_nursery() as nursery:
            if options.partition:
                await PartitionStory(scene, supervisor, nursery).play()
            elif options.datacenters > 1:
                sizes = options.datacenters, options.servers
                await WanStory(scene, supervisor, nursery, *sizes, options.seconds).play()
            else:
                cluster = Cluster(supervisor, scene, options.servers, client_names=CLIENTS)
                await Story(scene, cluster, nursery, options.seconds).play()
            if options.stay and not scene.summary.failed:
                scope.deadline = inf
                scene.stay()
                await trio.sleep_forever()
            nursery.cancel_scope.cancel()
    if scope.cancelled_caught:
        scene.fail(f"the demo did not finish within {limit:g} s")


def verdict(summary: Summary, keep: Path | None) -> list[str]:
    """Return the summary as lines for people."""
    if summary.ok and summary.agreed_after_s is not None:
        lines = [
            "",
            f"ok: both sides kept working, and agreed after {summary.agreed_after_s:.2f} s",
        ]
    elif summary.ok:
        count = summary.acknowledged_writes
        seconds = summary.seconds
        lines = ["", f"ok: {count:,} writes acknowledged, none lost, in {seconds:.0f} s"]
        lines.append(f"    {summary.failed_calls} of {summary.consumer_calls:,} calls failed")
        lines += [
            f"    {what:<17} {then:6.2f} s until {end}"
            for what, then, end in (
                ("providers killed:", summary.wan_failover_s, "those elsewhere answered"),
                ("providers back:", summary.wan_return_s, "the consumer called them again"),
                ("WAN healed:", summary.wan_heal_s, "each had read what the others wrote"),
                ("leader killed:", summary.failover_s, "the next write was acknowledged"),
                ("provider killed:", summary.provider_removed_s, "it got no more calls"),
                ("node killed:", summary.node_removed_s, "it got no more calls"),
                ("server restarted:", summary.catch_up_s, "it had caught up"),
            )
            if then is not None
        ]
    else:
        lines = ["", *(f"FAILED: {sentence}" for sentence in summary.failed)]
    if keep is not None:
        lines.append(f"data directories and logs: {keep}")
    return lines


def _summarize(options: Options, scene: Scene, interruption: signal.Signals | None) -> int:
    summary = scene.summary
    if not options.partition:
        summary.datacenters = options.datacenters
        summary.servers = options.servers
    summary.seconds = scene.elapsed
    summary.acknowledged_writes = scene.acknowledged
    summary.ok = not summary.failed
    if options.json:
        sys.stdout.write(json.dumps(summary.plain(), indent=2) + "\n")
    else:
        sys.stdout.write("\n".join(verdict(summary, options.keep)) + "\n")
    sys.stdout.flush()
    if interruption is not None:
        return 128 + interruption
    return DONE if summary.ok else FAILED
