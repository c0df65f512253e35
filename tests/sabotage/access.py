"""Broken rules of the registry's access control and certificate roles."""

from __future__ import annotations

from catalog import Command
from catalog.extend import Guard
from catalog.registry.access.authorizer import CheckedCaller
from catalog.node.access.control import ServerGuard
from catalog.registry.access.permissions import Permissions
from catalog.features.acl.tables import TOKEN_TABLE
from catalog.registry.keys.values import KeyValue
from catalog.node.local.registrations import Registration
from catalog.rpc import serving
from catalog.watch.requests import WatchBatch
from tests.sabotage.rows import Named, broken

MODEL = Named(
    "tests/catalog/features/acl/test_model.py::test_all_requests_agree_with_the_model[deny]"
)
REVOKED = (
    "tests/catalog/features/acl/test_operations.py"
    "::test_a_subscription_gets_nothing_after_a_revocation"
)


@broken(MODEL)
def keys_not_filtered(patch):
    """A list contains keys that the token may not read."""
    patch.delattr(KeyValue, "visible_to")


@broken(
    Named(
        "tests/catalog/features/acl/test_permissions.py::test_a_rule_for_one_name_does_not_cover_longer_names"
    )
)
def prefix_decided_like_a_name(patch):
    """Access to one key is taken for access to all keys that begin with it."""
    patch.setattr(Permissions, "decide_below", Permissions.decide)


@broken(Named(REVOKED))
def subscription_not_checked(patch):
    """A subscription gets its results whatever the token permits by then."""
    patch.delattr(WatchBatch, "visible_to")


@broken(Named("tests/catalog/config/test_tls.py::test_a_caller_needs_its_role_in_this_data_centre"))
def certificate_role_ignored(patch):
    """Any certificate of the authority opens the agent's port."""
    patch.setattr(serving, "check_role", lambda *_: None)


CUSTOM = "tests/catalog/features/acl/test_custom_features.py::test_"


@broken(Named(f"{CUSTOM}what_declares_nothing_needs_the_permission_of_its_feature[c1]"))
def commands_open_by_default(patch):
    """A command that declares no permission needs none."""
    patch.setattr(Command, "needs", lambda *_: ())


@broken(Named(f"{CUSTOM}a_query_sees_only_visible_rows"))
def rows_not_hidden(patch):
    """A query reads the rows that its sender may not see."""
    patch.setattr(CheckedCaller, "may_see", lambda *_: True)


@broken(Named(f"{CUSTOM}a_waiting_query_is_filtered_by_the_later_permissions"))
def filtered_by_earlier_permissions(patch):
    """A query that has waited returns what its sender could read before the wait."""
    never = property(lambda _self: False, lambda _self, _value: None)
    patch.setattr(CheckedCaller, "asked", never, raising=False)


@broken(Named(f"{CUSTOM}a_node_without_the_feature_refuses_to_start"))
def started_without_a_guard(patch):
    """A node with access control in its settings runs, and checks nothing."""
    for module in ("node.running", "node.server"):
        patch.setattr(f"catalog.{module}.guard_of", lambda *_, **__: Guard())


@broken(
    Named(
        "tests/catalog/features/acl/test_feeds.py"
        "::test_the_permission_for_all_features_opens_no_standard_table"
    )
)
def tokens_open_to_subscribers(patch):
    """The table of tokens needs only the permission of a feature."""
    patch.setattr(TOKEN_TABLE, "watch_needs", None)


@broken(Named(f"{CUSTOM}a_new_leader_decides_by_the_whole_log"))
def decided_before_the_log_is_applied(patch):
    """A new leader finds the permissions for a command in a state that is behind its log."""

    async def nothing(_self: ServerGuard) -> None:
        pass

    patch.setattr(ServerGuard, "_catch_up", nothing)


LASTING = "tests/catalog/features/acl/test_lasting_requests.py::test_"


@broken(Named(f"{LASTING}a_subscription_loses_and_gains_rows_with_its_permissions[direct]"))
def copy_outlives_its_permissions(patch):
    """A subscriber keeps the rows that its token may no longer read."""
    patch.setattr(CheckedCaller, "fingerprint", 0)


@broken(
    Named(
        "tests/catalog/features/acl/test_outages.py"
        "::test_a_deleted_token_registers_nothing_after_a_failed_write"
    )
)
def agent_lends_its_token(patch):
    """An agent writes with its own token what only a revoked token has asked for."""
    patch.setattr(Registration, "accepted", property(lambda _: True, lambda *_: None))
