"""The DNS of a simulated network: host names, which may fail to resolve or be out of date."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import define, field

from rumor._core.messages import Address


@define
class Dns:
    """The records of each name."""

    _records: dict[str, tuple[Address, ...]] = field(factory=dict)
    broken: set[str] = field(factory=set)
    """Names that cannot be resolved; asked for membership, never iterated."""
    frozen: set[str] = field(factory=set)
    """Names whose records are not updated, as with a long time to live."""
    delay: float = 0.0
    """The longest additional time that a lookup takes, in seconds."""

    def set(self, name: str, *addresses: Address) -> None:
        """Replace the records of a name."""
        if name not in self.frozen or name not in self._records:
            self._records[name] = addresses

    def repair(self, addresses: Mapping[str, Address]) -> None:
        """Let all names resolve to these addresses, and follow changes again."""
        self.broken.clear()
        self.frozen.clear()
        self.delay = 0.0
        for name, address in addresses.items():
            self.set(name, address)

    def resolve(self, name: str) -> tuple[Address, ...]:
        """Return the addresses of a name; none if it cannot be resolved."""
        return () if name in self.broken else self._records.get(name, ())
