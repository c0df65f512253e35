"""What must hold after each step, without any further help."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from tests.soak.machines import WORKERS, Machine
from tests.soak.site import Site
from tests.soak.waiting import NotYet

REQUESTS_AT_ONCE = 4 * WORKERS
"""Single requests might all go to the same worker."""


def all_machines_serve(site: Site) -> None:
    """Every server is ready, and every machine takes orders."""
    site.wait_ready()
    site.wait_for_orders(*site.machines)


def tokens_are_enforced(site: Site) -> None:
    """With tokens: every agent serves the application, but no anonymous or bootstrap call."""
    for machine in site.machines:
        site.wait_until(f"{machine} checks tokens", partial(site.kind.expect_protection, machine))


def all_replicas_agree(site: Site) -> None:
    """Every server has the same data, nothing acknowledged is lost, and every worker is current."""

    def compare() -> None:
        # An order that was under way can arrive at any moment, so all of this is one attempt.
        expected = site.kind.expected_summary(_count_common_orders(site), site.machines)
        for machine in site.machines:
            _expect_current_workers(site, machine, expected)

    with site.load.paused():
        site.wait_until("all servers and workers agree", compare)


def agentless_program_works(site: Site) -> None:
    """With a registry: a program without an agent has never lost its instance or its lock."""

    def count_reports() -> int:
        return site.agentless.log.read_text().count("still listed and locked")

    def expect_report(before: int) -> None:
        if count_reports() == before:
            raise NotYet(f"See {site.agentless.log}.")

    site.start_agentless()
    if site.agentless.is_started:  # It exits after a loss, which any wait notices.
        site.wait_until(
            "the program without an agent works", partial(expect_report, count_reports())
        )


def backup_succeeds(site: Site) -> None:
    """A backup succeeds."""
    site.save_backup()


def any_server_can_be_lost(site: Site) -> None:
    """The cluster survives the loss of any one server."""
    leader = site.wait_ready()
    # The followers are only frozen. A restart could repair what the leader's loss should reveal.
    for follower in site.others(leader):
        follower.server.freeze()
        site.wait_for_orders(*site.others(follower))
        follower.server.thaw()
    leader.server.kill()
    site.wait_for_orders(*site.others(leader))
    site.start(leader)
    site.wait_ready()


def _count_common_orders(site: Site) -> int:
    stored = {machine: site.kind.stored_orders(machine, site.run) for machine in site.machines}
    first, *others = stored.values()
    if any(orders != first for orders in others):
        counts = ", ".join(f"{machine} has {len(orders)}" for machine, orders in stored.items())
        raise NotYet(f"The servers have different orders: {counts}.")
    site.load.ledger.audit(first)
    return len(first)


def _expect_current_workers(site: Site, machine: Machine, expected: dict[str, object]) -> None:
    summaries: dict[int, dict[str, object]] = {}
    goal = f"all workers of {machine} answer"
    site.wait_until(goal, partial(_collect_summaries, site, machine, summaries))
    for worker, summary in summaries.items():
        if summary != expected:
            raise NotYet(f"The worker {worker} of {machine} has {summary}, and not {expected}.")


def _collect_summaries(site: Site, machine: Machine, found: dict[int, dict[str, object]]) -> None:
    with ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
        for summary in pool.map(site.load.summary, [machine] * REQUESTS_AT_ONCE):
            worker = summary.pop("worker")
            found[worker] = summary
    if len(found) < WORKERS:
        raise NotYet(f"Only these processes have answered: {list(found)}.")


CHECKS: tuple[Callable[[Site], None], ...] = (
    tokens_are_enforced,  # This is the first one, so that it sees servers that have just started.
    all_machines_serve,
    all_replicas_agree,
    agentless_program_works,
    backup_succeeds,
    any_server_can_be_lost,  # This is the last one, because an election hides faults.
)
