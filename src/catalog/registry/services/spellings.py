"""Names of nodes, and IDs of services and checks, are found in any case, as in Consul."""

from __future__ import annotations

from collections.abc import Container


class Spellings:
    """Finds the stored spelling of a key. Keys without capitals, the usual ones, cost no memory.

    The exact spelling is preferred, because agents may have keys that differ only in case.
    """

    __slots__ = ("_keys", "_with_capitals")

    def __init__(self, keys: Container[str]) -> None:
        self._keys = keys
        self._with_capitals: dict[str, set[str]] = {}

    def of(self, key: str) -> str:
        """Return a key as it is stored; an unknown one stays as it is."""
        if key in self._keys:
            return key
        lower = key.lower()
        return lower if lower in self._keys else min(self._with_capitals.get(lower, (key,)))

    def all(self, key: str) -> list[str]:
        """Return every stored spelling of a key, sorted."""
        lower = key.lower()
        return sorted(self._with_capitals.get(lower, ())) + [lower] * (lower in self._keys)

    def add(self, key: str) -> None:
        """Note that a key was stored."""
        if (lower := key.lower()) != key:
            self._with_capitals.setdefault(lower, set()).add(key)

    def remove(self, key: str) -> None:
        """Note that a key was removed."""
        if (lower := key.lower()) != key:
            self._with_capitals[lower].remove(key)
            if not self._with_capitals[lower]:
                del self._with_capitals[lower]
