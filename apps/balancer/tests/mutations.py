"""Mutations of the load balancer: `python -m apps.balancer.tests.mutations`."""

from __future__ import annotations

import sys
from math import inf

from catalog_balancer import outliers, pool
from catalog_balancer.outliers import OutlierDetector
from tests.mutation.__main__ import main
from tests.mutation.framework import Mutation, NamedTest, caught_by


def named(test: str) -> NamedTest:
    """Return a detector that runs one of the tests of the pool."""
    return NamedTest(
        f"apps/balancer/tests/test_pool.py::{test}", table="apps.balancer.tests.mutations"
    )


@caught_by(named("test_quick_refusals_attract_no_requests"))
def quick_errors_attract(patch):
    """An instance that fails at once looks idle, and gets the requests of the others."""
    patch.setattr(pool, "ERROR_WEIGHT", 0.0)


@caught_by(named("test_error_responses_eject_at_most_half_of_the_instances"))
def ejections_unlimited(patch):
    """Error responses eject most instances, and the rest is overloaded."""
    patch.setattr(OutlierDetector, "_ejection_budget", lambda _: 100)


@caught_by(named("test_an_error_that_all_instances_give_ejects_none[0.5-least_loaded]"))
def ejection_by_chance(patch):
    """An instance is ejected for errors that the others give just as often."""
    patch.setattr(outliers, "SIGNIFICANCE", -inf)
    patch.setattr(OutlierDetector, "_undo_ineffective_ejections", lambda _: None)


@caught_by(
    named("test_a_late_outcome_does_not_affect_an_instance_that_has_returned[timeout-round_robin]")
)
def late_timeout_ejects(patch):
    """An attempt that began before an ejection ejects the instance again after its return."""
    finish = pool.Pool.finish

    def mutated(self, attempt, **outcome):
        attempt.epoch = attempt.state.health.epoch
        finish(self, attempt, **outcome)

    patch.setattr(pool.Pool, "finish", mutated)


@caught_by(
    NamedTest(
        "apps/balancer/tests/test_fair_share.py::"
        "test_every_healthy_instance_gets_half_of_its_share[endless streams-round_robin]",
        table="apps.balancer.tests.mutations",
    )
)
def probe_waits_for_its_body(patch):
    """An instance stays ejected for as long as the stream of its probe lasts."""
    patch.setattr(pool.Pool, "answered", lambda *_, **__: None)


@caught_by(named("test_after_a_stalled_body_a_probe_counts_when_it_ends"))
def head_ends_every_ejection(patch):
    """An instance whose bodies stall returns after each probe."""
    patch.setattr(outliers, "STALL_MARGIN", 0.0)


@caught_by(named("test_requests_leave_a_zone_in_which_all_of_them_fail[abcde-None]"))
def sick_zone_keeps_requests(patch):
    """The instances of a zone are compared only with each other, so none is an outlier."""
    patch.setattr(OutlierDetector, "_bypassed_tiers", lambda _: set())


MUTATIONS = {
    mutation.name: mutation for mutation in list(vars().values()) if isinstance(mutation, Mutation)
}

if __name__ == "__main__":
    sys.exit(main(mutations=MUTATIONS))
