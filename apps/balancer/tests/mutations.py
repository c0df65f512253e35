"""Broken rules of the load balancer: `python -m apps.balancer.tests.mutations`."""

from __future__ import annotations

import sys
from math import inf

from catalog_balancer import outliers, pool
from catalog_balancer.outliers import OutlierDetector
from tests.mutation.__main__ import main
from tests.mutation.rows import Named, Row, broken


def named(test: str) -> Named:
    """Return a watcher that runs one of the tests of the pool."""
    return Named(f"apps/balancer/tests/test_pool.py::{test}", rows="apps.balancer.tests.mutations")


@broken(named("test_quick_refusals_attract_no_requests"))
def quick_errors_attract(patch):
    """An instance that fails at once looks idle, and gets the requests of the others."""
    patch.setattr(pool, "ERROR_WEIGHT", 0.0)


@broken(named("test_answers_eject_at_most_half_of_the_instances"))
def ejections_unlimited(patch):
    """Error responses eject most instances, and the rest is overloaded."""
    patch.setattr(OutlierDetector, "_room", lambda _: 100)


@broken(named("test_an_error_that_all_instances_give_ejects_none[0.5-least_loaded]"))
def ejection_by_chance(patch):
    """An instance is ejected for errors that the others give just as often."""
    patch.setattr(outliers, "SIGNIFICANCE", -inf)
    patch.setattr(OutlierDetector, "_restore_useless", lambda _: None)


ROWS = {row.name: row for row in list(vars().values()) if isinstance(row, Row)}

if __name__ == "__main__":
    sys.exit(main(rows=ROWS))
