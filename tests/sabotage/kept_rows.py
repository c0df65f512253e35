"""Broken rules of `Registry.keep`, and of the runs that equal queries share."""

from __future__ import annotations

from catalog.cluster import expiry
from catalog.node import keeper
from catalog.store.leases import HolderCommand, ReleaseRow
from catalog.store.shared_runs import SharedRuns
from catalog.store.topics import KEY
from tests.sabotage.rows import Named, broken

KEEP = "tests/catalog/test_keep.py::test_"
QUERIES = "tests/catalog/test_queries.py::test_"


@broken(Named(f"{KEEP}others_do_not_keep_the_row_of_a_dead_holder_alive"))
def any_write_extends_a_kept_row(patch):
    """A scheduler's writes keep the row of a dead worker alive."""
    patch.setattr(expiry, "period_index", lambda db, table, key: db[table].index_of(KEY, key))


@broken(Named(f"{KEEP}others_do_not_keep_the_row_of_a_dead_holder_alive"))
def any_write_creates_a_kept_row(patch):
    """A scheduler's write brings a dead worker back."""
    patch.setattr("catalog.store.store.require_holder", lambda *_: None)


@broken(Named(f"{KEEP}workers_share_a_row_until_the_last_one_ends"))
def first_sharer_removes_the_row(patch):
    """The end of one worker unlists the others."""
    patch.setattr(ReleaseRow, "_other_sharers", lambda *_: ())


@broken(Named(f"{KEEP}a_holder_that_is_cut_off_ends_before_its_successor_begins"))
def holder_is_told_late(patch):
    """A block goes on after its row has expired."""
    patch.setattr(keeper, "SAFE_SHARE", 1.5)


@broken(Named(f"{KEEP}a_holder_learns_that_its_row_was_removed_and_spares_its_successor"))
def any_client_is_the_holder(patch):
    """A former holder removes the row of its successor."""
    patch.setattr(HolderCommand, "_own_holder", lambda it, db: db[it._tables(db)[1]].get(it.key))


@broken(Named(f"{QUERIES}readers_share_a_run_and_its_encoding_only_if_they_may_see_the_same"))
def run_is_shared_across_permissions(patch):
    """A reader gets rows that only an earlier reader may see."""
    patch.setattr(SharedRuns, "_is_valid", lambda runs, run, _: run.applied == runs._store.applied)
