"""The `@migration` decorator: a method that changes the state once, at an upgrade."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, TypeVar

from quorum._machine.code_identity import record_source_hash
from quorumkit._functions import is_deferred, signature_of

F = TypeVar("F", bound=Callable[[Any], None])

_MARK: Final = "__quorum_migration__"


def migration(version: int) -> Callable[[F], F]:
    """Mark a method that takes no arguments to run when the cluster switches to this version.

        @migration(2)
        def count_jobs(self) -> None:
            self.count = len(self.jobs)

    The migration runs exactly once, at the same log entry on every replica, once all servers run
    this release. It must be deterministic, like a command. Keep it in all later releases: servers
    replay their logs, and a new cluster runs all migrations before its first command.

    The leader first dry-runs the migration on the real state and discards the changes. If the
    dry run raises, the leader logs the error and the cluster stays at its old version. The
    migration is retried after a restart.

    Raises:
        TypeError: the version is below 2, or the method is async or requires arguments.

    """
    if not isinstance(version, int) or version < 2:
        raise TypeError("a migration needs a version of at least 2: write `@migration(2)`")

    def mark(method: F) -> F:
        if is_deferred(method) or len(signature_of(method).parameters) != 1:
            raise TypeError(
                f"{method.__qualname__} cannot be a migration: it must be synchronous, have no "
                "`yield`, and take no argument but `self`"
            )
        method.__dict__[_MARK] = version
        record_source_hash(method)
        return method

    return mark


def is_migration(method: object) -> bool:
    """Return whether a method is marked with `@migration`."""
    return isinstance(getattr(method, _MARK, None), int)


def migrations_of(kind: type) -> Iterator[tuple[int, Callable[[Any], None]]]:
    """Yield the migrations of a class with their versions, sorted by their names."""
    for name in dir(kind):
        method: Any = getattr(kind, name, None)
        if is_migration(method):
            yield method.__dict__[_MARK], method
