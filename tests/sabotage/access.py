"""Broken rules of the registry's access control and certificate roles."""

from __future__ import annotations

from catalog.features.acl.permissions import Permissions
from catalog.features.kv.values import KeyValue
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
