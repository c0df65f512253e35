"""Mutations of `Table`."""

from __future__ import annotations

from quorum._objects import table, table_rows
from quorum._values.table_fields import TableFields
from tests.mutation.framework import NamedTest, caught_by

RULES = "tests/quorum/batteries/test_table_rules.py::test_"


@caught_by(NamedTest(f"{RULES}equal_tables_have_equal_digests_snapshots_and_results"))
def digest_has_the_insertion_order(patch):
    """Equal tables count as different states."""
    patch.setattr("quorum._objects.replicated_object.sort_tables", lambda *_, **__: None)


@caught_by(NamedTest(f"{RULES}a_bad_row_is_refused_without_a_server_too"))
def any_row_is_stored(patch):
    """One bad row ends all backups."""
    patch.setattr(table, "checked_value", lambda _table, row, _role: row)


@caught_by(NamedTest(f"{RULES}a_container_of_a_row_stays_read_only_in_another_field"))
def restart_makes_containers_editable(patch):
    """An edit succeeds only on the servers that have restarted."""
    patch.setattr(table_rows, "replace_at", lambda *_: None)


@caught_by(NamedTest(f"{RULES}a_failed_command_restores_a_table_that_it_has_replaced"))
def replaced_table_is_not_restored(patch):
    """A failed import leaves the table empty."""
    patch.setattr(TableFields, "_restore", lambda *_: None)
