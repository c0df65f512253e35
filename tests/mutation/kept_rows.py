"""Broken rules of `Catalog.keep`, and of the copies that equal queries share."""

from __future__ import annotations

from catalog._client import keep
from catalog._registry.kept import KeptTable
from catalog._servers.copies import Copies
from tests.mutation.rows import Named, broken

KEEP = "tests/catalog/client/test_keep.py::test_"


@broken(Named(f"{KEEP}others_do_not_keep_the_row_of_a_dead_holder_alive"))
def any_write_extends_a_kept_row(patch):
    """A scheduler's writes keep the row of a dead worker alive."""
    put = KeptTable.put

    def mutated(table, key, row, **options):
        put(table, key, row, **options)
        for holder, hold in table.holds.where("key", key).items():
            table.timers.start_lease(holder, hold.ttl)

    patch.setattr(KeptTable, "put", mutated)


@broken(Named(f"{KEEP}others_do_not_keep_the_row_of_a_dead_holder_alive"))
def any_write_creates_a_kept_row(patch):
    """A scheduler's write brings a dead worker back."""
    patch.setattr(KeptTable, "put", lambda table, key, row: table.rows.put(key, row))


@broken(Named(f"{KEEP}workers_share_a_row_until_the_last_one_ends"))
def first_sharer_removes_the_row(patch):
    """The end of one worker unlists the others."""
    patch.setattr(
        KeptTable,
        "_end_hold",
        lambda it, holder: holder in it.holds and it.pop(it.holds[holder].key),
    )


@broken(Named(f"{KEEP}a_holder_that_is_cut_off_ends_before_its_successor_begins"))
def holder_is_told_late(patch):
    """A block goes on after its row has expired."""
    patch.setattr(keep, "SAFE_SHARE", 1.5)


@broken(Named(f"{KEEP}a_holder_learns_that_its_row_was_removed_and_spares_its_successor"))
def any_client_is_the_holder(patch):
    """A removal leaves the holds, so a former holder keeps the row from its successor."""
    patch.setattr(KeptTable, "pop", lambda table, key: table.rows.pop(key))


@broken(
    Named(
        "tests/catalog/node/access/test_lasting_requests.py::test_a_copy_serves_only_its_own_token"
    )
)
def copy_is_shared_across_tokens(patch):
    """A reader gets rows that only an earlier reader may see."""
    reading = Copies.reading
    patch.setattr(Copies, "reading", lambda it, key, *rest: reading(it, (key[0], *key[2:]), *rest))
