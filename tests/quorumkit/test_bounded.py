"""The collections that evict their oldest entry."""

from __future__ import annotations

from quorumkit._bounded import BoundedDict, LogOnce


def test_the_entry_that_was_put_longest_ago_is_evicted():
    """Putting a key again makes it the newest, and reading it does not."""
    entries = BoundedDict[str, int](2)
    assert entries.put("a", 1) is None
    assert entries.put("b", 2) is None
    assert entries.put("a", 3) is None
    assert 2 == entries["b"]

    assert ("b", 2) == entries.put("c", 4)
    assert {"a": 3, "c": 4} == entries


def test_a_warning_is_new_once_while_it_is_remembered():
    """After it was evicted, it is logged again."""
    warnings = LogOnce(2)
    assert warnings.is_new("disk")
    assert warnings.is_new("clock")
    assert not warnings.is_new("disk")

    assert warnings.is_new("port")
    assert warnings.is_new("disk")
