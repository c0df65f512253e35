"""Mutations of `examples/scheduler`, whose rules users copy."""

from __future__ import annotations

import inspect

from examples.scheduler import registry
from tests.mutation.framework import NamedTest, caught_by

TEST = "tests/examples/test_scheduler.py::test_"


def edit(patch, old, new, function="lead"):
    """Replace some text in `lead` or another function. Its rules are single lines."""
    source, names = inspect.getsource(getattr(registry, function)), {}
    assert old in source
    exec(source.replace(old, new), vars(registry), names)
    patch.setattr(registry, function, names[function])


@caught_by(NamedTest(f"{TEST}restarted_servers_wait_for_gossip_to_find_the_workers"))
def scheduler_has_no_grace_period(patch):
    """After an outage of all servers, the leader evicts every worker."""
    patch.setattr(registry, "GRACE_SECONDS", 0)


@caught_by(NamedTest(f"{TEST}a_new_leader_distrusts_the_failures_that_it_saw_while_cut_off"))
def scheduler_waits_only_for_unknown_workers(patch):
    """After a partition, the leader evicts the workers that were on the other side."""
    edit(patch, "gone &= seen_alive", "gone &= seen_alive | health.keys()")


@caught_by(NamedTest(f"{TEST}an_outage_of_all_servers_evicts_only_the_workers_that_died"))
def scheduler_waits_for_ever(patch):
    """A worker that died during an outage keeps its job."""
    patch.setattr(registry, "GRACE_SECONDS", float("inf"))


@caught_by(NamedTest(f"{TEST}a_suspected_worker_keeps_its_job"))
def scheduler_evicts_suspects(patch):
    """One missed ping costs a worker its job."""
    edit(patch, "health.get(worker) is not Health.SUSPECT", "True")


@caught_by(NamedTest(f"{TEST}a_former_leader_leaves_evictions_to_its_successor"))
def scheduler_outlives_its_term(patch):
    """A deposed leader evicts the workers that it cannot reach."""
    edit(patch, "not replica.server.is_leader or replica.server.term != term", "False")


@caught_by(NamedTest(f"{TEST}a_leader_without_gossip_evicts_nobody_and_hands_over"))
def scheduler_trusts_gossip_in_a_minority(patch):
    """A leader whose gossip is cut off evicts the workers."""
    edit(patch, "grace_from, seen_alive = now, set()", "pass")


@caught_by(NamedTest(f"{TEST}a_worker_that_loses_raft_loses_its_job_and_is_fenced"))
def scheduler_ignores_deaf_workers(patch):
    """A job stays with a worker that may never have heard of it."""
    edit(patch, "(busy & alive) - ready", "()")


@caught_by(NamedTest(f"{TEST}a_worker_that_cannot_reach_raft_gets_no_job"))
def scheduler_assigns_to_deaf_workers(patch):
    """A worker asks for jobs that it cannot hear of."""
    edit(patch, "watch.connected", "True", "publish_load")


@caught_by(NamedTest(f"{TEST}an_error_in_the_leaders_loop_stops_no_server"))
def scheduler_exits_on_an_error(patch):
    """An error stops each leader in turn."""
    edit(patch, "except Exception", "except quorum.ProposalError", "run_server")
