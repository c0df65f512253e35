"""Whether the memory limit of this process's cgroup leaves room for forked children.

All servers fork for a digest at the same log entry. With cgroup v2, Kubernetes kills the whole
container if a child exceeds the limit, so the servers would all die together.

The files are described in the kernel's admin guide, under `cgroup-v2` and `cgroup-v1/memory`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

PROCESS: Final = Path("/proc/self")
CGROUPS: Final = Path("/sys/fs/cgroup")

CHILD_FACTOR: Final = 3
"""The memory that a child may need, as a multiple of its parent's anonymous memory.

Reference counting makes it copy each page that it reads. It also encodes the state, and decodes a
snapshot again to check it.
"""


class _Layout(NamedTuple):
    mount: str
    limit_file: str
    usage_file: str
    cache_counters: tuple[str, ...]


_V1: Final = _Layout(
    "memory",
    "memory.limit_in_bytes",
    "memory.usage_in_bytes",
    ("total_active_file", "total_inactive_file"),
)
_V2: Final = _Layout("", "memory.max", "memory.current", ("active_file", "inactive_file"))


def missing_bytes(children: int) -> int:
    """Return by how much this many children could exceed a limit; 0 if they fit or none is set."""
    needed = children * CHILD_FACTOR * 1024 * _sum_counters(PROCESS / "status", "RssAnon")
    missing = 0
    for group, layout in _cgroups():
        with suppress(OSError, ValueError):  # the group is not visible, or its limit is "max"
            limit = int((group / layout.limit_file).read_bytes())
            excess = int((group / layout.usage_file).read_bytes()) + needed - limit
            if excess > 0:  # the kernel reclaims the page cache before it kills a process
                cache = _sum_counters(group / "memory.stat", *layout.cache_counters)
                missing = max(missing, excess - cache)
    return missing


def _cgroups() -> Iterator[tuple[Path, _Layout]]:
    """Yield this process's cgroups and their ancestors. A container sees its own at the root."""
    for line in _read(PROCESS / "cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or "memory" in controllers.split(","):
            layout = _V1 if controllers else _V2
            own = Path(path.lstrip("/"))
            for group in (own, *own.parents):
                yield CGROUPS / layout.mount / group, layout


def _sum_counters(file: Path, *names: str) -> int:
    counters = re.findall(r"(?m)^(\w+):?\s+(\d+)", _read(file))
    return sum(int(value) for name, value in counters if name in names)


def _read(file: Path) -> str:
    try:
        return file.read_text(errors="replace")
    except OSError:
        return ""
