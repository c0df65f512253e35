"""The mark of the commands that congestion control exempts, in `quorum` and in `catalog`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

F = TypeVar("F", bound=Callable[..., object])

URGENT_ATTRIBUTE: Final = "_is_urgent"


def urgent(method: F) -> F:
    """Mark a command that renews or expires leases, so that it never waits at its caller."""
    setattr(method, URGENT_ATTRIBUTE, True)
    return method
