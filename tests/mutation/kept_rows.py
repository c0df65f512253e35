"""Mutations of `Catalog.keep`, and of the copies that equal queries share."""

from __future__ import annotations

import trio

from catalog._calls.query_cache import QueryCache
from catalog._client import kept_rows as keep
from catalog._client.desired import Desired
from catalog._registry.kept_rows import KeptTable
from tests.mutation.framework import NamedTest, caught_by
from tests.mutation.registry_runs import KeptRowRuns

KEEP = "tests/catalog/client/test_kept_rows.py::test_"
OUTAGES = "tests/catalog/client/test_outages.py::test_"


@caught_by(NamedTest(f"{KEEP}others_do_not_keep_the_row_of_a_dead_holder_alive"))
def any_write_extends_a_kept_row(patch):
    """A scheduler's writes keep the row of a dead worker alive."""
    put = KeptTable.put

    def mutated(table, key, row, **options):
        put(table, key, row, **options)
        for holder, hold in table.holds.where("key", key).items():
            table.timers.start_lease(holder, hold.ttl)

    patch.setattr(KeptTable, "put", mutated)


@caught_by(NamedTest(f"{KEEP}others_do_not_keep_the_row_of_a_dead_holder_alive"))
def any_write_creates_a_kept_row(patch):
    """A scheduler's write brings a dead worker back."""
    patch.setattr(KeptTable, "put", lambda table, key, row: table.rows.put(key, row))


@caught_by(NamedTest(f"{KEEP}workers_share_a_row_until_the_last_one_ends"))
def first_sharer_removes_the_row(patch):
    """The end of one worker unlists the others."""
    patch.setattr(
        KeptTable,
        "_end_hold",
        lambda it, holder: holder in it.holds and it.pop(it.holds[holder].key),
    )


@caught_by(
    KeptRowRuns("Holders"),
    NamedTest(f"{KEEP}a_partitioned_holder_stops_before_its_successor_starts"),
)
def holder_is_told_late(patch):
    """A block goes on after its row has expired."""
    patch.setattr(keep, "SAFE_FRACTION", 1.5)


@caught_by(NamedTest(f"{KEEP}a_holder_whose_row_was_removed_does_not_delete_its_successors_row"))
def any_client_is_the_holder(patch):
    """A removal leaves the holds, so a former holder keeps the row from its successor."""
    patch.setattr(KeptTable, "pop", lambda table, key: table.rows.pop(key))


@caught_by(
    KeptRowRuns("Newest"), NamedTest(f"{OUTAGES}a_provider_keeps_reporting_through_an_outage")
)
def deferred_row_is_forgotten(patch):
    """After an outage, a row keeps the value that it had before."""
    put = keep.KeptRow.put

    async def mutated(kept, row):
        return False if kept.lost else await put(kept, row)

    patch.setattr(keep.KeptRow, "put", mutated)


@caught_by(NamedTest(f"{OUTAGES}an_exclusive_row_is_never_granted_without_the_servers"))
def exclusive_block_starts_in_an_outage(patch):
    """With a `cache_dir`, two programs could each believe that they have the row."""
    settle = Desired.settle

    async def mutated(desired, **options):
        with trio.move_on_after(1):
            await settle(desired, **options)

    patch.setattr(Desired, "settle", mutated)


@caught_by(
    NamedTest(
        "tests/catalog/agent/access/test_revocation.py::test_a_cache_entry_serves_only_its_own_token"
    )
)
def copy_is_shared_across_tokens(patch):
    """A reader gets rows that only an earlier reader may see."""
    reading = QueryCache.reading
    patch.setattr(
        QueryCache, "reading", lambda it, key, *rest: reading(it, (key[0], *key[2:]), *rest)
    )
