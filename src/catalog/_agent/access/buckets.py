"""Finds the tokens, policies and roles in which a secondary data centre differs from its primary.

The rows are divided into buckets by key. The secondary sends a digest of each bucket, and the
primary returns the rows of the buckets that differ. A digest covers the contents of its rows, so
the comparison needs no history: it also works after a deletion, an election or a restore.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeAlias
from zlib import crc32

from attrs import fields_dict, frozen

from catalog._cluster.callers import HIDDEN
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.access.values import AccessRows
from catalog._registry.base import BaseRegistry
from catalog._registry.calls import Reply
from catalog._registry.indexes import index_of

BUCKETS: Final = 256
"""The number of buckets for each table. It is part of the protocol between data centres."""
DIGEST_BYTES: Final = 16

Bucket: TypeAlias = tuple[str, int]
"""A field of `AccessRows`, and a number below `BUCKETS`."""
Digests: TypeAlias = Mapping[Bucket, bytes]
"""The digest of each bucket that has rows."""
Rows: TypeAlias = dict[str, Any]


@frozen
class Difference:
    """The buckets in which a copy differs, and all rows that the primary has in them."""

    buckets: tuple[Bucket, ...]
    rows: AccessRows


class _DigestedRows(NamedTuple):
    rows: Rows
    digest: bytes


class Comparer:
    """The queries that compare digests. A server runs them on its own replica."""

    def __init__(self) -> None:
        self._last_digests: dict[Bucket, _DigestedRows] = {}
        """The rows that each bucket had last time, and their digest."""

    def digests(self, registry: BaseRegistry) -> Digests:
        """Return the digests of a secondary's copy."""
        return self._digests_of(_rows_by_bucket(registry))

    def difference(self, registry: BaseRegistry, theirs: Digests) -> Reply[Difference]:
        """Return the primary's rows in the buckets that do not match a secondary's digests."""
        by_bucket = _rows_by_bucket(registry)
        ours = self._digests_of(by_bucket)
        all_buckets = {*ours, *theirs}
        differing = sorted(
            bucket for bucket in all_buckets if ours.get(bucket) != theirs.get(bucket)
        )
        rows = _combine_buckets(by_bucket, differing)
        difference = Difference(tuple(differing), rows)
        return Reply(difference, last_change(registry).index)

    def _digests_of(self, by_bucket: Mapping[Bucket, Rows]) -> Digests:
        """Return each bucket's digest, hashing only the buckets that have changed."""
        digests = {}
        for bucket, rows in by_bucket.items():
            last = self._last_digests.get(bucket)
            if last is None or last.rows != rows:  # cheap, because unchanged rows are identical
                last = _DigestedRows(rows, _digest_of(rows))
                self._last_digests[bucket] = last
            digests[bucket] = last.digest
        return digests


def last_change(_registry: BaseRegistry) -> Reply[None]:
    """Return the index of the last change to a token, policy or role, for a blocking query."""
    index = max(index_of(f"acl/{table}") for table in fields_dict(AccessRows))
    return Reply(None, index)


def rows_in(registry: BaseRegistry, buckets: Iterable[Bucket]) -> AccessRows:
    """Return the replicated tokens, policies and roles in these buckets, without secrets."""
    return _combine_buckets(_rows_by_bucket(registry), buckets)


def _rows_by_bucket(registry: BaseRegistry) -> dict[Bucket, Rows]:
    """Return the replicated rows by bucket, in key order."""
    part = registry.tokens
    by_bucket = defaultdict[Bucket, Rows](dict)
    all_tokens = part.token_rows.scan()
    tables: dict[str, Rows] = {
        "tokens": {key: token for key, token in all_tokens.items() if not token.local},
        "policies": part.policy_rows.scan(),
        "roles": part.role_rows.scan(),
    }
    for table, rows in tables.items():
        for key, row in rows.items():
            number = crc32(key.encode()) % BUCKETS
            by_bucket[table, number][key] = row
    return by_bucket


def _combine_buckets(by_bucket: Mapping[Bucket, Rows], buckets: Iterable[Bucket]) -> AccessRows:
    """Return the rows of some buckets, without secrets."""
    tables = defaultdict[str, Rows](dict)
    for bucket in buckets:
        table, _ = bucket
        tables[table] |= by_bucket.get(bucket, {})
    tokens = {key: evolve_unchecked(row, secret=HIDDEN) for key, row in tables["tokens"].items()}
    return AccessRows(tokens, tables["policies"], tables["roles"])


def _digest_of(rows: Rows) -> bytes:
    """Hash the rows of a non-empty bucket. Secrets are omitted, because a secondary lacks them."""
    first_row = next(iter(rows.values()))
    field_names = [name for name in fields_dict(type(first_row)) if name != "secret"]
    values_of = attrgetter(*field_names)
    content = [(key, values_of(row)) for key, row in rows.items()]
    encoded = ascii(content).encode()
    return blake2b(encoded, digest_size=DIGEST_BYTES).digest()
