"""The runs of a long measurement: shared by processes, and kept in a file.

Each result is appended immediately as a line of JSON, so an interrupted measurement can be resumed.
A run depends only on its seed.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from attrs import frozen

from tests.simulation.gossip.scenarios.result import Mapper


@frozen
class Kept:
    """Performs the runs that the file lacks, and returns the results of all runs."""

    path: Path
    mapper: Mapper = map

    def __call__(self, measure: Callable[[Any], Any], runs: Iterable[Any]) -> list[Any]:
        """Work like ``map``. The results must be numbers, strings, or lists of them."""
        names = {f"{measure.__module__}.{measure.__name__} {run!r}": run for run in runs}
        lines = self.path.read_text().splitlines() if self.path.exists() else []
        found: dict[str, Any] = dict(map(json.loads, lines))
        left = [name for name in names if name not in found]
        with self.path.open("a") as file:
            made = self.mapper(measure, [names[name] for name in left])
            for name, result in zip(left, made, strict=True):
                file.write(json.dumps([name, result]) + "\n")
                file.flush()
                found[name] = result
        return [found[name] for name in names]
