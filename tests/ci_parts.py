"""Assigns each test to one part of CI. `pytest --part NAME tests apps` runs a part.

`.ci/run` runs `quick`, which is the README's test command, and then `gate`. `.ci/thorough` adds the
other parts. A test that no pattern matches is in the gate, so a new test cannot be left out.
"""

from __future__ import annotations

from fnmatch import fnmatchcase
from functools import cache

import pytest

LONG_TESTS = {
    "gate": (
        "apps/agent/tests/demo/test_demo.py::test_a_cluster_recovers_from_every_kill",
        "tests/compatibility/test_negotiation.py",
        "tests/compatibility/test_public_api.py",
        "tests/compatibility/test_samples.py",
        # This simulator draws its runs with hypothesis, instead of `fresh_seeds`.
        "tests/simulation/test_watches.py::*encoded_in_a_child_process",
    ),
    "mutations": ("*_mutations.py",),
    "simulations": (
        "*tests/simulation/",
        "tests/networks/",
        # The library's slowest tests, for which the gate has no time.
        "tests/catalog/calls/test_lookup_deltas.py::test_a_cache_built_from_deltas",
        "tests/catalog/client/test_relay.py::test_providers_and_rows_leave_a_failed_server",
        "tests/catalog/client/test_relay.py::test_providers_do_not_keep_dialing",
        "tests/catalog/client/test_outages.py::test_a_failed_update",
        "tests/catalog/client/test_without_agents.py::test_no_fault_of_one_server",
        "tests/catalog/cluster/test_dead_voters.py",
        "tests/catalog/cluster/test_forming.py::test_partitioned_servers_remain_voters",
        "tests/catalog/agent/test_crashes.py::test_a_rolling_restart_of_20_agents",
        "tests/catalog/registry/test_stateful.py",
        "tests/catalog/test_cluster.py::test_thousands_of_blocked_queries",
        "tests/catalog/testing/test_simulation.py::test_a_lost_row",
        "tests/catalog/testing/test_simulation.py::test_a_seed_determines_its_run",
        "tests/quorum/batteries/scheduling/test_jobs.py::*thread_pool_is_shut_down",
        "tests/quorum/batteries/scheduling/test_jobs.py::*waits_for_a_nightly_job",
        "tests/quorum/batteries/test_leases.py::test_only_a_watcher_that_does_not_read",
        "tests/quorum/replica/test_stuck.py",
        "tests/quorum/core/extensions/test_clock.py::test_idle_timestamp_entries_back_off",
        "tests/quorum/client/test_client_limits.py::test_the_client_limit_follows",
        "tests/quorum/replica/test_replica.py::test_an_expired_session_is_replaced",
        "tests/quorum/storage/test_bootstrapping.py::test_all_servers_have_the_same_join",
        "tests/quorum/storage/test_crashes.py::test_every_flipped_bit",
        "tests/quorumkit/simulation/test_seeds.py::test_a_seed_gives_the_same_run",
        "tests/quorumkit/test_pytest_plugin.py::test_a_client_fails_over",
        "tests/rumor/trio/test_events.py::test_a_flood_of_events",
        "tests/rumor/trio/test_failures.py::test_all_members_report_a_crash_together",
        "tests/rumor/trio/test_half_reachable.py",
        "tests/rumor/trio/test_lost_events.py::test_lost_datagrams_alone",
    ),
    "specification": ("tests/specification/",),
    "partitions": ("tests/partitions/",),
    "upgrades": (
        "tests/compatibility/",
        "*/test_soak.py",
        "*/test_following_advice.py",
        "tests/catalog/cluster/test_restored.py",
    ),
    "load": ("tests/load/",),
    "docs": (
        "tests/docs/",
        "tests/examples/",
        "tests/systems/",
        "tests/project/test_credentials.py::*ssl_was_patched_before_import",
        "tests/project/test_deploy.py",
        "tests/quorum/cli/test_advice.py",  # it follows the advice in errors, with real processes
        "tests/quorum/test_program.py::test_an_edit_takes_effect",  # it needs real web servers
    ),
    "benchmarks": ("tests/project/test_benchmarks.py", "tests/quorum/cli/test_bench.py"),
    "sqlite": ("apps/sqlite/", "tests/quorum/server/test_snapshot_sender.py"),
    "apps": ("apps/",),
}
"""Patterns for the beginning of a long test's ID, by part. The first match decides."""

PARTS = ("quick", *LONG_TESTS)


def part_of(test: pytest.Item) -> str:
    """Return the part that a test belongs to."""
    if test.get_closest_marker("lint"):
        return "gate"
    if not test.get_closest_marker("long"):
        return "quick" if test.nodeid.startswith("tests/") else "gate"
    if _has_fresh_seeds(test) or test.nodeid.startswith(_tests_named_by_mutations()):
        return "gate"
    for part, patterns in LONG_TESTS.items():
        if any(fnmatchcase(test.nodeid, f"{pattern}*") for pattern in patterns):
            return part
    return "gate"


def runs_in(part: str, test: pytest.Item) -> bool:
    """Return whether a part runs a test. `simulations` repeats the fresh seeds, to try more."""
    return part == part_of(test) or (part == "simulations" and _has_fresh_seeds(test))


@cache
def _tests_named_by_mutations() -> tuple[str, ...]:
    from tests.mutation.table import all_mutations  # noqa: PLC0415 - only `--part` needs this

    return tuple(test for mutation in all_mutations().values() for test in mutation.tests)


def _has_fresh_seeds(test: pytest.Item) -> bool:
    return "fresh_seeds" in getattr(test, "fixturenames", ())
