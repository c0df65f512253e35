"""Writes a traced run to disk as text, as a timeline and as an animation."""

from __future__ import annotations

import argparse
from pathlib import Path

from quorum.testing.simulation import player, timeline
from quorum.testing.simulation.report import Report


def add_options(parser: argparse.ArgumentParser) -> None:
    """The options of `--trace`."""
    parser.add_argument(
        "--trace",
        nargs="?",
        const=".",
        metavar="DIR",
        help="write what happened into DIR (default: here) for each seed that has a violation, "
        "and always for a single seed: seed-N.txt to read, seed-N.html to study, "
        "seed-N-play.html to watch",
    )
    parser.add_argument(
        "--last",
        type=int,
        default=timeline.STEPS,
        help=f"steps at the end of a run that seed-N.html shows (default {timeline.STEPS}; 0: all)",
    )


def write(directory: Path, report: Report, steps: int) -> None:
    """Write the trace of one seed. The timeline has only the last steps (0: all)."""
    (seed,) = report.digests
    name = directory / f"seed-{seed}"
    title, subtitle = f"seed {seed}: no promise was broken", ""
    if report.violations:
        found = report.violations[0]
        title = f"seed {seed}: {found.promise}: {found.detail.partition(chr(10))[0]}"
        subtitle = f"Replay: {found.replay}"
    lines = "".join(f"{line}\n" for line in timeline.text(report.timeline))
    name.with_suffix(".txt").write_text(lines, "utf-8")
    lanes = timeline.page(report.timeline, title=title, subtitle=subtitle, steps=steps)
    name.with_suffix(".html").write_text(lanes, "utf-8")
    film = player.page(report.timeline, title=title, subtitle=subtitle)
    (directory / f"seed-{seed}-play.html").write_text(film, "utf-8")
