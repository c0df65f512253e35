"""The rule by which the two ends of a connection agree on a version of their protocol.

Each end offers a range in its greeting, and both use the highest version that is in both ranges.
So that every release can read the offer of every other, the layout of a greeting never changes: a
later release may only add fields at its end, and those are ignored here.

`docs/compatibility.md` has the promise to users, and the steps to add a version.
"""

from __future__ import annotations

from typing import NamedTuple

__all__ = ["Versions", "negotiate"]


class Versions(NamedTuple):
    """The versions of a protocol that a release speaks; both bounds are included."""

    oldest: int
    newest: int

    def __str__(self) -> str:
        if self.oldest == self.newest:
            return f"version {self.newest}"
        return f"versions {self.oldest} to {self.newest}"


def negotiate(
    ours: Versions, theirs: Versions, *, protocol: str, we: str, they: str, error: type[Exception]
) -> int:
    """Return the highest version that both ends speak; raise `error` if there is none.

    `protocol`, `we` and `they` are the names for the message, which may be shown at either end.
    """
    version = min(ours.newest, theirs.newest)
    if version < max(ours.oldest, theirs.oldest):
        older = we if ours.newest < theirs.newest else they
        raise error(
            f"{they} speaks {theirs} of the {protocol} protocol, {we} speaks {ours}: refused; "
            f"upgrade {older}, one release of quorumkit at a time"
        )
    return version
