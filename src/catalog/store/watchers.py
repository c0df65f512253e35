"""Notifications: readers wait for the topics that their results depend on.

Waiting costs one entry per topic, and nothing else until the topic changes. A changed key notifies
the readers of that key, and the readers of each of its prefixes. The prefixes that readers wait for
have only a few different lengths, which are counted here. So a change takes one look-up for each
length, whatever the number of readers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import TypeAlias

from catalog.store.topics import KEY, PREFIX, Topic

Callback: TypeAlias = Callable[[], None]


class Watchers:
    """Callbacks by topic."""

    def __init__(self) -> None:
        self._callbacks: dict[Topic, dict[Callback, None]] = {}
        self._prefix_lengths: Counter[int] = Counter()

    def attach(self, topic: Topic, callback: Callback) -> None:
        """Call a function whenever a topic changes."""
        if topic not in self._callbacks:
            self._callbacks[topic] = {}
            if topic[1] == PREFIX:
                self._prefix_lengths[len(topic[2])] += 1
        self._callbacks[topic][callback] = None

    def detach(self, topic: Topic, callback: Callback) -> None:
        """Undo `attach`."""
        callbacks = self._callbacks[topic]
        del callbacks[callback]
        if not callbacks:
            del self._callbacks[topic]
            if topic[1] == PREFIX:
                length = len(topic[2])
                self._prefix_lengths[length] -= 1
                if not self._prefix_lengths[length]:
                    del self._prefix_lengths[length]

    def notify(self, topics: Iterable[Topic]) -> None:
        """Call the functions of these topics."""
        if not self._callbacks:
            return
        for topic in topics:
            if topic in self._callbacks:
                self._call(topic)
            table, index, key = topic
            if index == KEY:
                for length in self._prefix_lengths:
                    if length <= len(key):
                        self._call((table, PREFIX, key[:length]))

    def notify_all(self) -> None:
        """Call all functions."""
        for topic in list(self._callbacks):
            self._call(topic)

    def _call(self, topic: Topic) -> None:
        for callback in self._callbacks.get(topic, ()):
            callback()
