"""Each registration of a batch learns its own outcome."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from catalog import Applied, Refused
from catalog.extend import Refusal
from catalog.features.kv.commands import ReadKey
from catalog.node.local.batch_writes import write_batches

TOO_NEW = Applied(0, Refusal.TOO_NEW, "it is new in this release")


@pytest.mark.parametrize("answer", [TOO_NEW, Refused(TOO_NEW)], ids=["returned", "raised"])
async def test_a_batch_that_is_refused_as_a_whole_refuses_each_change(answer):
    """Such an answer has no parts."""
    changes = [(key, ReadKey(key)) for key in "ab"]
    _, errors = await write_batches(AsyncMock(side_effect=[answer]), changes, {})

    assert dict.fromkeys("ab", TOO_NEW.detail) == {key: str(it) for key, it in errors.items()}
