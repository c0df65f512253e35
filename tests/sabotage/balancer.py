"""Broken rules of the load balancer, and of the registrations that it relies on."""

from __future__ import annotations

from math import inf

from catalog.balancer import outliers, pool
from catalog.balancer.outliers import OutlierDetector
from catalog.features.local.owners import Owners
from catalog.features.local.registrations import LocalState
from tests.sabotage.rows import Named, broken

POOL = "tests/catalog/balancer/test_pool.py::test_"
OWNERS = "tests/catalog/features/local/test_owners.py::test_"


@broken(Named(f"{POOL}quick_refusals_attract_no_requests"))
def quick_errors_attract(patch):
    """An instance that fails at once looks idle, and gets the requests of the others."""
    patch.setattr(pool, "ERROR_WEIGHT", 0.0)


@broken(Named(f"{POOL}answers_eject_at_most_half_of_the_instances"))
def ejections_unlimited(patch):
    """Error responses eject most instances, and the rest is overloaded."""
    patch.setattr(OutlierDetector, "_room", lambda _: 100)


@broken(Named(f"{POOL}an_error_that_all_instances_give_ejects_none[0.5-least_loaded]"))
def ejection_by_chance(patch):
    """An instance is ejected for errors that the others give just as often."""
    patch.setattr(outliers, "SIGNIFICANCE", -inf)
    patch.setattr(OutlierDetector, "_restore_useless", lambda _: None)


@broken(Named(f"{OWNERS}a_service_is_critical_when_another_takes_its_address[port]"))
def taken_port_stays_healthy(patch):
    """Requests go to another service that has taken the port."""
    patch.setattr(Owners, "displace_others", lambda *_: set())


@broken(Named(f"{OWNERS}only_the_operator_ends_draining_and_maintenance[Drain]"))
def registration_ends_draining(patch):
    """A new worker brings an instance back that the operator has drained."""
    patch.setattr(LocalState, "as_registered", lambda _, service: service)
