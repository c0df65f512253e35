"""The registry with notifications: readers wait for the topics that their answers depend on.

Waiting costs one entry per topic, and nothing else until the topic is touched. A key that changes
notifies the readers of the key and those of each prefix of it. These prefixes have only a few
different lengths, so this takes a few look-ups, whatever the number of readers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import TypeAlias

import trio

from catalog.state.reads import Topic
from catalog.state.registry import Registry
from catalog.state.tables import Tables
from catalog.values.results import Applied
from quorum.core.messages import Entries

Callback: TypeAlias = Callable[[], None]


class WatchedRegistry(Registry):
    """A registry that notifies readers; they run in the same trio loop as the state machine."""

    def __init__(self) -> None:
        super().__init__()
        self.restored = 0
        """Counts the snapshots that were restored. After one, indexes may be lower than before."""
        self._callbacks: dict[Topic, dict[Callback, None]] = {}
        self._prefix_lengths: Counter[int] = Counter()

    def apply(self, entries: Entries) -> Sequence[Applied]:
        """See `Registry.apply`."""
        answers = super().apply(entries)
        self._notify()
        return answers

    def _put_in_place(self, tables: Tables, applied: int, clock: int) -> None:
        super()._put_in_place(tables, applied, clock)
        self.restored += 1
        self._notify()

    async def wait_change(self, *topics: Topic) -> None:
        """Wait until anything about one of these topics changes from now on."""
        changed = trio.Event()
        for topic in topics:
            self.attach(topic, changed.set)
        try:
            await changed.wait()
        finally:
            for topic in topics:
                self.detach(topic, changed.set)

    def attach(self, topic: Topic, callback: Callback) -> None:
        """Call a function whenever anything about a topic changes; it must not block."""
        if topic not in self._callbacks:
            self._callbacks[topic] = {}
            if topic[0] == "prefix":
                self._prefix_lengths[len(topic[1])] += 1
        self._callbacks[topic][callback] = None

    def detach(self, topic: Topic, callback: Callback) -> None:
        """Undo `attach`."""
        callbacks = self._callbacks[topic]
        del callbacks[callback]
        if not callbacks:
            del self._callbacks[topic]
            if topic[0] == "prefix":
                length = len(topic[1])
                self._prefix_lengths[length] -= 1
                if not self._prefix_lengths[length]:
                    del self._prefix_lengths[length]

    def _notify(self) -> None:
        touched = self.drain()
        if not self._callbacks:
            return
        for topic in list(self._callbacks) if touched.everything else touched.topics:
            self._call(topic)
            if topic[0] == "key":
                for length in self._prefix_lengths:
                    if length <= len(topic[1]):
                        self._call(("prefix", topic[1][:length]))

    def _call(self, topic: Topic) -> None:
        for callback in self._callbacks.get(topic, ()):
            callback()
