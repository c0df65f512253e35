"""The key-value store, and the locks that sessions hold on its keys.

It needs the feature for sessions.
"""

from typing import Final

from catalog.features.kv.commands import (
    Acquire,
    DeleteKey,
    ExpectAbsent,
    ExpectHolder,
    ExpectIndex,
    PutKey,
    ReadKey,
    ReadTree,
    Release,
)
from catalog.features.kv.delays import LOCK_DELAYS
from catalog.features.kv.queries import Get, IsDelayed, Items, Keys
from catalog.features.kv.table import KEY_TABLE
from catalog.features.kv.values import FencingToken, KeyChange, KeyValue
from catalog.node.feature import Feature

KV: Final[Feature] = Feature(
    "kv",
    tables=[KEY_TABLE, LOCK_DELAYS],
    commands=[
        PutKey,
        DeleteKey,
        Acquire,
        Release,
        ReadKey,
        ReadTree,
        ExpectIndex,
        ExpectHolder,
        ExpectAbsent,
    ],
    queries=[Get, IsDelayed, Keys, Items],
)
"""The feature of keys and locks."""

__all__ = [
    "KEY_TABLE",
    "KV",
    "Acquire",
    "DeleteKey",
    "ExpectAbsent",
    "ExpectHolder",
    "ExpectIndex",
    "FencingToken",
    "Get",
    "Items",
    "KeyChange",
    "KeyValue",
    "Keys",
    "PutKey",
    "ReadKey",
    "ReadTree",
    "Release",
]
