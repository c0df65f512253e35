"""The last-modified index of each topic, such as a service or a key prefix.

A blocking query returns when the index of its result increases. A row has its own `modify_index`,
but a result can also change because a row was deleted. Commands therefore record each topic that
they change, and queries return the index of their topic:

    note_change("service/web")          # in a command
    reply(instances, index_of("service/web"))   # in a query
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

from attrs import Factory, define

import quorum
from catalog._cluster.callers import needs
from catalog._registry.calls import RECOVERY, lowest_index, now, registry
from quorum.batteries import Table

TOMBSTONE_BUCKETS: Final = 1024
"""The number of indexes that deleted topics share, so that they need no memory of their own.

A deletion also wakes the readers of the other missing topics in its bucket.
"""

ANYTHING: Final = ""
"""The topic of all changes."""


@define
class Indexes:
    """The registry part that stores each topic's index."""

    changed: Table[str, int] = Factory(Table)
    ended: Table[int, int] = Factory(Table)
    floors: Table[str, int] = Factory(Table)
    """The index of the last recovery, which is a lower bound for every reply's index."""

    @needs()
    def latest(self) -> int:
        """Return the index of the last change of any topic, or 0 if nothing has changed yet."""
        return self.changed.get(ANYTHING) or 0

    @needs()
    def is_unknown(self, index: int) -> bool:
        """Return true if an index lies beyond every command, even those that changed no topic."""
        return index > max(quorum.current_call().last_index, self.latest())

    def _after_recovery(self, at: quorum.Moment) -> None:
        """Advance the index of every topic, because readers may have seen changes that are lost."""
        self.floors.put(RECOVERY, at.index)
        self.changed.put(ANYTHING, at.index)


def note_change(*topics: str) -> None:
    """Give these topics the index of the running command."""
    changed = registry().indexes.changed
    index = now().index
    for topic in (*topics, ANYTHING):
        if changed.get(topic) != index:
            changed.put(topic, index)


def note_end(topic: str) -> None:
    """Note that the running command has removed the last row of a topic."""
    indexes: Indexes = registry().indexes
    indexes.changed.pop(topic)
    indexes.ended.put(_tombstone_bucket(topic), now().index)
    note_change()  # advances only `ANYTHING`


def index_of(topic: str) -> int:
    """Return the index of a topic's last change. It does not decrease when the topic is removed."""
    indexes: Indexes = registry().indexes
    index = indexes.changed.get(topic)
    if not index:  # the topic was removed, or has never existed
        index = indexes.ended.get(_tombstone_bucket(topic)) or 0
    return max(index, lowest_index())


def _tombstone_bucket(topic: str) -> int:
    return crc32(topic.encode()) % TOMBSTONE_BUCKETS
