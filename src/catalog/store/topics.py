"""The names by which readers and subscribers select the rows of a table."""

from typing import Final, TypeAlias

Group: TypeAlias = tuple[str, str]
"""The name of an index and one of its values. It selects some rows of a table."""
Topic: TypeAlias = tuple[str, str, str]
"""The name of a table and a group of its rows, for whose changes a reader can wait."""

ALL: Final[Group] = ("", "")
"""The group of all rows."""
KEY: Final = "key"
"""The index that selects one row by its key."""
PREFIX: Final = "prefix"
"""The index that selects rows by the beginning of their keys, in tables that support it."""
WHOLE_STORE: Final[Topic] = ("", "", "")
"""A topic that belongs to no table.

It wakes its readers after a new release, and after a restore.
"""
