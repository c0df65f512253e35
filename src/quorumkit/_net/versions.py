"""Protocol and file format versions.

Each end of a connection offers a version range in its handshake, and both use the highest version
in common. The handshake layout never changes, so every release can read every other's offer. Later
releases may only append fields, which this one ignores.

A file with an unsupported version is rejected with a specific error, so that operators do not
mistake it for corruption.

See `docs/contributing/compatibility.md` for the compatibility guarantees and how to add a version.
"""

from __future__ import annotations

import re
from typing import NamedTuple

__all__ = ["Versions", "check_format", "check_header", "negotiate"]


class Versions(NamedTuple):
    """The versions of a protocol that a release speaks; both bounds are included."""

    oldest: int
    newest: int

    def __str__(self) -> str:
        if self.oldest == self.newest:
            return f"version {self.newest}"
        return f"versions {self.oldest} to {self.newest}"


def negotiate(
    ours: Versions,
    theirs: Versions,
    *,
    protocol: str,
    our_name: str,
    their_name: str,
    error: type[Exception],
) -> int:
    """Return the highest version that both ends speak; raise `error` if there is none.

    `protocol`, `our_name` and `their_name` appear in the message, which either end may show.
    """
    version = min(ours.newest, theirs.newest)
    if version < max(ours.oldest, theirs.oldest):
        older = our_name if ours.newest < theirs.newest else their_name
        raise error(
            f"{their_name} speaks {theirs} of the {protocol} protocol, {our_name} speaks {ours}: "
            f"refused; upgrade {older}, by the steps in the changelog of quorumkit"
        )
    return version


def check_format(found: int, ours: int, *, file: object, error: type[Exception]) -> None:
    """Raise `error` unless the version of a file's format is ours; `file` names it."""
    if found != ours:
        raise error(
            f"{file} has format {found}, and this release of quorumkit reads format {ours}. It is "
            f"not damaged: use the {'later' if found > ours else 'earlier'} release that wrote it"
        )


def check_header(data: bytes, header: bytes, *, file: object, error: type[Exception]) -> None:
    """Like `check_format`, for a header line that ends with the version. Ignore all other data."""
    prefix = header.rstrip(b"0123456789\n")
    if found := re.match(re.escape(prefix) + rb"(\d{1,9})\n", data):
        check_format(int(found[1]), int(header.removeprefix(prefix)), file=file, error=error)
