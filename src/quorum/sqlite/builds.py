"""Makes all servers run each command with the same build of SQLite.

Builds differ in functions, rounding, options and extensions. So the build is replicated state:

1. A server announces its build in the log when it starts, unless that one is active. A build is
   active once a majority of the voters has announced it.
2. A server with another build answers no query, proposes no command, and stops before it would
   apply one.
3. `Database.pause_writes` keeps all servers from proposing, until the next majority. So a server
   that is restarted with a new build meanwhile has missed no command.
4. After a change of the build each server drops its log, so that others get a snapshot instead.
5. A server that opens the file of another build computes the entries of its indexes again.
"""

from __future__ import annotations

import platform
import sqlite3
from array import array
from collections.abc import Mapping, Sequence
from contextlib import closing
from functools import cache
from hashlib import blake2b
from itertools import chain
from typing import Any, Final, Self

import cbor2
from attrs import astuple, evolve, field, frozen

from quorum.core.messages import Index, NodeId
from quorum.sqlite.preparation import Prepare, call_prepare

GUIDE: Final = 'see "A new build of SQLite" in docs/upgrades.md'

_ROUNDING: Final = """
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
    SELECT exp(x), ln(x), log10(x), log2(x), pow(x, 1.7), sin(x), cos(x), tan(x), asin(x / 2),
        acos(x / 2), atan(x), atan2(x, 3), sinh(x), cosh(x), tanh(x), asinh(x), acosh(x + 1),
        atanh(x / 3)
    FROM (SELECT i / 1000.0 AS x FROM n)
"""
"""Samples the functions that SQLite takes from the C library, which picks code by the processor.

Two variants of glibc differ in the last bit for about one argument of a thousand.
"""


@cache
def own_build() -> str:
    """Name this process's SQLite: its version, and a hash of source, options and arithmetic."""
    with closing(sqlite3.Connection(":memory:")) as db:
        facts = db.execute("SELECT sqlite_source_id()").fetchall()
        facts += db.execute("PRAGMA compile_options").fetchall()
        if ("ENABLE_MATH_FUNCTIONS",) in facts:
            facts.append(array("d", chain.from_iterable(db.execute(_ROUNDING))).tobytes())
    return f"{sqlite3.sqlite_version} ({_hash((facts, platform.machine()))})"


def own_extensions(prepare: Prepare) -> str:
    """Name the extensions that `prepare` loads here, by a hash of their functions and modules.

    Functions in Python belong to the release, like its commands, so a release may add them.
    """
    with closing(sqlite3.Connection(":memory:")) as db:
        before, created = _names(db), set[str]()
        call_prepare(prepare, db, created.add)
        added = _names(db) - before - created
    return f" with extensions ({_hash(sorted(added))})" if added else ""


def _names(db: sqlite3.Connection) -> set[str]:
    rows: list[Any] = [*db.execute("PRAGMA function_list"), *db.execute("PRAGMA module_list")]
    return {name.lower() for name, *_ in rows}


def _hash(facts: object) -> str:
    return blake2b(repr(facts).encode(), digest_size=4).hexdigest()


@frozen
class Builds:
    """The build that a cluster uses, and the announcements that could change it."""

    active: str = ""
    """The build that applies commands; empty in a new cluster."""
    is_paused: bool = True
    since: Index = 0
    """The entry at which `active` has replaced another build."""
    announcements: Mapping[NodeId, str] = field(factory=dict)

    def to_bytes(self) -> bytes:
        """Encode this for the database."""
        return cbor2.dumps(astuple(self))

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        """Decode the result of `to_bytes`."""
        return cls(*cbor2.loads(data))

    def announced(self, server: NodeId, build: str, voters: Sequence[NodeId], at: Index) -> Builds:
        """Return the state after a server's announcement."""
        known = {**self.announcements, server: build}
        known = {name: known[name] for name in voters if name in known}
        if 2 * list(known.values()).count(build) <= len(voters):
            return evolve(self, announcements=known)
        return Builds(
            build, is_paused=False, since=self.since if self.active in ("", build) else at
        )

    def paused(self, *, is_paused: bool) -> Builds:
        """Return the state after `Database.pause_writes`. A new cluster is paused anyway."""
        return Builds(self.active, is_paused, self.since) if self.active else self

    def used(self) -> Builds:
        """Return the state after a command, which has stopped each server with another build."""
        if not self.announcements or not self.active:
            return self
        running = {name: it for name, it in self.announcements.items() if it == self.active}
        return self if running == self.announcements else evolve(self, announcements=running)

    def obstacle(self, build: str) -> str:
        """Return the reason why a server with this build must propose nothing, if there is one."""
        if self.is_paused:
            known = ", ".join(f"{name} has {it}" for name, it in self.announcements.items())
            return (
                f"writes are paused until a majority of the servers has started with the same "
                f"build of SQLite ({known or 'none has so far'})"
            )
        if self.active != build:
            return f"this server has SQLite {build}, but the cluster uses {self.active}"
        return ""
