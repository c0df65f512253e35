"""Tracks what queries read and commands change, so that unaffected watches need not rerun.

A *topic* names a piece of a battery, such as one key, or one value of an index. The batteries
report their topics here, and `quorum._objects.listeners` decides when that is enough for a watch.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeAlias, TypeVar

from quorum._machine.running import RUNNING_COMMAND

F = TypeVar("F", bound=Callable[..., Any])

Topic: TypeAlias = Hashable

EVERYTHING: Final = "everything"
"""The topic of a change that concerns all watches, such as a migration."""

APPLICATION: Final = "application"
"""The topic of each command that is not a battery's own. It may write to a battery's fields."""

TRACKED: Final[list[Callable[..., Any]]] = []
"""The queries that are marked with `tracked`."""

_READ: Final[ContextVar[set[Topic] | None]] = ContextVar("read", default=None)


def tracked(query: F) -> F:
    """Mark a battery's query that reports all that it reads. No override inherits the mark."""
    TRACKED.append(query)
    return query


def note_read(battery: object, *subtopic: Hashable) -> None:
    """Report that the running query depends on a piece of a battery."""
    if (topics := _READ.get()) is not None:
        topics.add((id(battery), subtopic))


def is_noting_reads() -> bool:
    """Return whether the running query belongs to a watch."""
    return _READ.get() is not None


def note_change(battery: object, *subtopic: Hashable) -> None:
    """Report that the running command changes a piece of a battery."""
    note_topic_change((id(battery), subtopic))


def note_changes(battery: object, subtopics: Iterable[tuple[Hashable, ...]]) -> None:
    """Like `note_change` for each piece, but faster."""
    running = RUNNING_COMMAND.get()
    if running is not None and running.changed is not None:
        owner = id(battery)
        for subtopic in subtopics:
            running.changed.add((owner, subtopic))


def note_topic_change(topic: Topic) -> None:
    """Report that the running command changes a topic."""
    running = RUNNING_COMMAND.get()
    if running is not None and running.changed is not None:
        running.changed.add(topic)


@contextmanager
def noting_reads() -> Iterator[set[Topic]]:
    """Yield a set that gets the topics which this task and its threads read during the block."""
    topics: set[Topic] = set()
    token = _READ.set(topics)
    try:
        yield topics
    finally:
        _READ.reset(token)
