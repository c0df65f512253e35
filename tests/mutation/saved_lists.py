"""Mutations of the lists that subscriptions save in `cache_dir`."""

from __future__ import annotations

from types import SimpleNamespace

from catalog._client import saved_lists
from catalog._client.saved_lists import SavedList
from catalog._registry.services.values import Service
from tests.mutation.framework import NamedTest, caught_by

TESTS = "tests/catalog/client/test_saved_lists.py::test_"


@caught_by(NamedTest(f"{TESTS}a_saved_list_is_marked_and_even_an_empty_answer_replaces_it"))
def empty_answer_is_not_saved(patch):
    """Instances that have all left return at the next start during an outage."""
    save = SavedList.save
    patch.setattr(SavedList, "save", lambda saved, rows: rows == () or save(saved, rows))


@caught_by(NamedTest(f"{TESTS}a_denial_withdraws_and_deletes_the_saved_list"))
def saved_list_survives_denial(patch):
    """A token that was revoked still gets its list during an outage."""
    save = SavedList.save
    patch.setattr(SavedList, "save", lambda saved, rows: rows is None or save(saved, rows))


@caught_by(NamedTest(f"{TESTS}a_list_belongs_to_one_cluster_query_and_token"))
def tokens_share_saved_list(patch):
    """A token gets the instances that another one may read."""
    init = SavedList.__init__

    def mutated(saved, directory, datacenter, query, _token, codec):
        init(saved, directory, datacenter, query, "", codec)

    patch.setattr(SavedList, "__init__", mutated)


@caught_by(NamedTest(f"{TESTS}a_client_that_has_reached_another_cluster_ignores_the_list"))
def clusters_share_saved_list(patch):
    """A client uses the instances of the cluster that had this address before."""
    anyone = SimpleNamespace(accepts=lambda _: True)
    patch.setattr(saved_lists, "ClusterIdentity", lambda _: anyone)


@caught_by(NamedTest(f"{TESTS}a_file_is_private_and_contains_no_credential"))
def saved_list_has_credentials(patch):
    """The passwords of health checks are written to disk."""
    patch.setattr(Service, "without_credentials", lambda service: service)


@caught_by(NamedTest(f"{TESTS}a_damaged_file_costs_one_warning_and_is_replaced[altered]"))
def damaged_list_is_used(patch):
    """A flipped bit sends requests to another address."""
    patch.setattr(saved_lists, "_sign", lambda *_: bytes(saved_lists.SIGNATURE_BYTES))
