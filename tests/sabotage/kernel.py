"""Broken rules of the kernel: the admission of servers, and the feeds of tables."""

from __future__ import annotations

from catalog.cluster.autopilot import ServerState
from catalog.store.content import BaseTable
from catalog.watch.feed import Feed
from tests.sabotage.rows import Named, broken

ADMISSION = "tests/catalog/cluster/test_admission.py::"
FEED = "tests/catalog/watch/test_feed.py::"


@broken(Named(ADMISSION + "test_a_new_server_says_what_it_lacks_and_is_admitted_with_it"))
def admitted_without_a_feature(patch):
    """The leader admits a server that cannot apply the log."""
    patch.setattr("catalog.cluster.autopilot_task.lacks", lambda *_: "")


@broken(Named(ADMISSION + "test_a_server_that_left_does_not_return_below_the_active_version"))
def returned_without_a_feature(patch):
    """The autopilot adds a server with data, whatever its release."""
    patch.setattr(ServerState, "eligible", property(lambda one: one.status.value == "alive"))


@broken(
    Named(
        "tests/catalog/cluster/test_bootstrap.py::test_a_server_that_lacks_a_feature_is_not_counted"
    )
)
def counted_without_a_feature(patch):
    """Servers with different features bootstrap a cluster."""
    patch.setattr("catalog.cluster.bootstrap.lacks", lambda *_: "")


@broken(Named(FEED + "test_hidden_rows_never_reach_a_subscriber"))
def feed_not_filtered(patch):
    """A subscriber gets the rows that its table hides from it."""
    patch.setattr(BaseTable, "shown", lambda _table, row, _caller: row)


@broken(Named(FEED + "test_a_table_without_a_rule_needs_the_permission_of_its_feature"))
def feed_open_by_default(patch):
    """Anybody may subscribe to a table that declares nothing."""
    patch.setattr(Feed, "needs", lambda _feed: ())
