"""No step of an operator weakens access control, in either of two data centres."""

from __future__ import annotations

import pytest

from tests.simulation.registry import protection


@pytest.mark.long
def test_tokens_are_enforced_after_every_step() -> None:
    """The steps include weaker settings, outages, a rebuilt primary, and a promotion."""
    assert [] == list(protection.run(1).violations)
