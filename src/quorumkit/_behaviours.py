"""The library version, and every behaviour of our replicated code that depends on it.

Batteries, the registry and our encodings are code that the log replays. If a release of quorumkit
changed what that code does, old and new servers would diverge during a rolling upgrade. So a
cluster has a *library version*, which advances at a single log entry once all members support it
(see `quorum._calls.releases`). Until then, a new release behaves exactly like the old one. The
library version is independent of the application's version, which `@migration` raises.

To change what a logged command stores, returns or raises, or what a digest contains, name the new
behaviour below, and keep the old one in the other branch:

    if SORTED_TABLES.is_active():
        ...

A fix that takes effect before a command is logged, or only in queries, needs no entry here. Never
use `@migration` in the library: its counter belongs to the application.

| library version | introduced by |
|---|---|
| 1 | quorumkit 0.6 |
| 2 | quorumkit 0.7 |
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, TypeVar

from attrs import frozen

R = TypeVar("R")

OLDEST_LIBRARY_VERSION: Final = 1
"""The version of a log or a snapshot that records none."""

NEWEST_LIBRARY_VERSION: Final = 2
"""The highest version that this release supports."""

LIBRARY_VERSION: Final = ContextVar("library_version", default=NEWEST_LIBRARY_VERSION)
"""The cluster's version, while a server works on its state. A plain unit test gets the newest."""


def run_at_library_version(
    version: int, function: Callable[..., R], /, *args: Any, **kwargs: Any
) -> R:
    """Call a function with the behaviours of this library version."""
    token = LIBRARY_VERSION.set(version)
    try:
        return function(*args, **kwargs)
    finally:
        LIBRARY_VERSION.reset(token)


@frozen
class Behaviour:
    """A change to replicated code, which takes effect at a library version."""

    since: int

    def is_active(self) -> bool:
        """Return whether the running command, query, digest or snapshot uses this behaviour."""
        return LIBRARY_VERSION.get() >= self.since


# Tables and encodings.

SORTED_TABLES: Final = Behaviour(since=2)
"""Digests, snapshots and results list the rows of a table in key order, and None, plain enums,
records and frozensets can be sorted as keys. Before, they used the insertion order."""

CHECKED_ROWS: Final = Behaviour(since=2)
"""`Table.put` refuses an unsortable key or a row that cannot be stored, and rows are read-only."""

RESTORED_TABLES: Final = Behaviour(since=2)
"""A failed command gets back the tables that it has replaced by an assignment."""

MAPPING_TABLES: Final = Behaviour(since=2)
"""`reversed`, `==`, `bool` and `repr` treat a `Table` or a `KeptTable` as a mapping. An empty table
refuses an attribute that its rows cannot have. An index lists a row under each item of a list."""

STORED_FOLDS: Final = Behaviour(since=2)
"""The encoding of a `datetime` keeps its `fold`, also without a `ZoneInfo`."""

STORED_ENUMS: Final = Behaviour(since=2)
"""A snapshot keeps the member of an enum in a `str` or `int` field. Before, it kept its value."""

NEWER_BACKUPS: Final = Behaviour(since=2)
"""A command can load a backup of library version 2, as the agent's restore does. 0.6 refuses it."""

# The registry.

FILTERED_COLLECTIONS: Final = Behaviour(since=2)
"""In a command, `Caller.visible` filters any collection. Before, only a tuple, list or dict."""

COMBINED_REGISTRATIONS: Final = Behaviour(since=2)
"""A transaction writes a service together with its checks, so the history records one change. It
also resolves its caller's token once, instead of after each step."""

NEEDS_OF_HOLDS: Final = Behaviour(since=2)
"""The hold on a kept row stores the permissions of its command. Before, it stored none."""

COPIED_TOKENS_CAN_CHANGE: Final = Behaviour(since=2)
"""A promoted data centre can update a token whose secret it lacks. Before, it refused to."""

RESTORES_KEEP_PROTECTION: Final = Behaviour(since=2)
"""A restore keeps the bootstrap closed, and keeps the tokens if the backup has none or the data
centre is a secondary. Before, it kept only the mode."""
