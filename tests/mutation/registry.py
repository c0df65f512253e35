"""Mutations of the registry: `python -m tests.mutation.registry` says what each breaks.

The mutations are plausible mistakes, some of which Consul or its clients have made. The registry's
simulator detects those that show in its first seconds, and an aimed test each of the others, which
costs less than a search of seeds. `datacenters` has the mutations about several data centres.
"""

from __future__ import annotations

import sys
from contextvars import Context
from typing import Any

import cbor2
import pytest
import trio
from attrs import evolve

import quorum
from catalog import Reply
from catalog._agent import reconcile
from catalog._agent.local import anti_entropy
from catalog._agent.local.anti_entropy import AntiEntropy
from catalog._agent.local.sync_interval import SyncInterval
from catalog._agent.reconciler import Reconciler
from catalog._calls.query_cache import CacheEntry
from catalog._calls.read_options import Consistency
from catalog._calls.servers import Results, Servers, nothing
from catalog._client.locks import Lease, LiveSession
from catalog._client.subscriptions import BaseSubscription
from catalog._cluster import leader_task
from catalog._registry import calls
from catalog._registry.keys.part import Keys
from catalog._registry.services import tables
from catalog._registry.services.checks import GOSSIP_CHECK
from catalog._registry.services.part import Services
from catalog._registry.sessions import part as sessions
from catalog._registry.timers import Timers
from catalog._registry.transactions import Transactions, _Attempt
from quorum._machine.running import RUNNING_COMMAND
from quorum._objects import replicated_object
from tests.mutation import api, datacenters
from tests.mutation.framework import Mutation, NamedTest, caught_by
from tests.mutation.registry_runs import RegistryRuns, named

# --- locks and sessions -----------------------------------------------------------------------

LOCKS = "registry/keys/test_locks.py::test_"
HOLDERS = "client/test_partitioned_holders.py::test_"
SESSIONS = "registry/sessions/test_part.py::test_"
EXPIRY = named(f"{SESSIONS}a_session_expires_two_ttls_after_its_renewal_which_wakes_no_reader")


REGISTRY_SWEEP = NamedTest(
    "tests/simulation/test_catalog_chaos.py::test_invariants_hold_and_all_features_are_exercised",
    table="tests.mutation.registry",
)
"""The fixed seeds that the gate runs."""


@caught_by(named(f"{LOCKS}a_lock_cannot_be_acquired_during_its_delay"))
def lock_delay_ignored(patch: pytest.MonkeyPatch) -> None:
    """A lock can be acquired during its lock-delay."""
    ended = Keys._on_session_ended
    patch.setattr(
        Keys, "_on_session_ended", lambda it, session: ended(it, evolve(session, lock_delay=0))
    )


@caught_by(named(f"{HOLDERS}a_lock_is_taken_over_after_its_holder_has_stopped"))
def long_session_ends_with_its_node(patch: pytest.MonkeyPatch) -> None:
    """Gossip ends a session whose holder relies on it for longer than the lock delay."""
    patch.setattr(
        "catalog._client.api.LiveSession",
        lambda catalog, session: LiveSession(catalog, evolve(session, node_checks=[GOSSIP_CHECK])),
    )


@caught_by(named(f"{HOLDERS}a_long_ttl_outlasts_a_node_that_gossip_has_forgotten"))
def forgotten_node_loses_long_session(patch: pytest.MonkeyPatch) -> None:
    """A restarted leader deregisters the node of a partitioned holder."""

    async def never(*_: object) -> bool:
        return False

    patch.setattr(Reconciler, "_has_long_session", never)


@caught_by(named(f"{LOCKS}the_delay_survives_a_snapshot"))
def lock_delay_not_in_snapshots(patch: pytest.MonkeyPatch) -> None:
    """Keeps lock-delays in memory only, as Consul does: a restored server knows of none."""
    install = replicated_object.Replicated._install

    def mutated(machine: Any, state: Any, *rest: Any) -> None:
        state.keys.delays = Timers()
        install(machine, state, *rest)

    patch.setattr(replicated_object.Replicated, "_install", mutated)


@caught_by(
    RegistryRuns("Exclusion"), named("registry/keys/test_locks.py::test_a_lock_has_one_holder")
)
def lock_taken_from_its_holder(patch: pytest.MonkeyPatch) -> None:
    """Any session can acquire a lock that is already held."""
    require = Keys._require_free
    patch.setattr(Keys, "_require_free", lambda keys, key, _entry: require(keys, key, None))


@caught_by(named("registry/keys/test_part.py::test_lock_indexes_are_never_reused"))
def fencing_token_not_counted(patch: pytest.MonkeyPatch) -> None:
    """A key that is created again begins to count its holders from the start."""
    remove = Keys._remove
    patch.setattr(
        Keys, "_remove", lambda keys, gone: remove(keys, [evolve(it, lock_index=0) for it in gone])
    )


@caught_by(EXPIRY)
def session_expires_early(patch: pytest.MonkeyPatch) -> None:
    """A server ends a session before the time that its owner may count on."""
    patch.setattr(sessions, "GRACE_FACTOR", 0.5)


@caught_by(EXPIRY)
def renewal_not_noted(patch: pytest.MonkeyPatch) -> None:
    """A server answers a renewal, and goes on counting from when the session began."""
    start = Timers.start_lease
    patch.setattr(
        Timers, "start_lease", lambda it, name, ttl: name in it.by_name or start(it, name, ttl)
    )


@caught_by(EXPIRY)
def session_never_expires(patch: pytest.MonkeyPatch) -> None:
    """Sessions never expire, so crashed holders keep their locks."""
    patch.setattr(Timers, "start_lease", lambda *_: None)


@caught_by(named("registry/test_timers.py::test_half_the_ttl_remains_after_a_leader_pause"))
def pause_counts(patch: pytest.MonkeyPatch) -> None:
    """A lease has one half only, so it expires while a paused leader can take no renewals."""
    patch.setattr(Timers, "start_lease", Timers.start)


@caught_by(named("client/test_locks.py::test_tasks_of_one_session_hold_a_lock_one_after_the_other"))
def key_not_reserved_for_one_task(patch: pytest.MonkeyPatch) -> None:
    """Two tasks of one session can hold the same lock."""
    patch.setattr(
        LiveSession,
        "reserve",
        lambda session, _, entry: entry is None or entry.session in ("", session.id),
    )


@caught_by(
    named("client/test_facades.py::test_closing_a_connection_wakes_the_holders_of_its_locks")
)
def lock_released_under_a_thread(patch: pytest.MonkeyPatch) -> None:
    """Closing a connection releases its locks, although threads are still inside their blocks."""
    patch.setattr(Lease, "_must_expire", False)


# --- commands ---------------------------------------------------------------------------------


@caught_by(named("registry/keys/test_part.py::test_cas_compares_the_modify_index"))
def compare_and_set_without_comparing(patch: pytest.MonkeyPatch) -> None:
    """Compare and set writes without comparing the index."""
    patch.setattr("catalog._registry.keys.part.check_cas", lambda *_: None)


@caught_by(named("registry/keys/test_part.py::test_a_rollback_restores_the_table"))
def refused_command_not_undone(patch: pytest.MonkeyPatch) -> None:
    """What a command changed before its refusal stays."""
    patch.setattr("quorum._objects.table.on_failure", lambda _undo: None)


@caught_by(named("registry/test_transactions.py::test_nothing_remains_of_a_transaction_that_fails"))
def failed_transaction_not_undone(patch: pytest.MonkeyPatch) -> None:
    """A transaction reports the refusal of a step, and keeps the effects of the others."""
    patch.setattr(
        Transactions,
        "_apply",
        lambda _, steps, **how: _Attempt(**how).run(steps, calls.now().index),
    )


@caught_by(named("calls/test_queries.py::test_a_server_runs_the_validators_of_the_arguments[c1]"))
def arguments_not_validated(patch: pytest.MonkeyPatch) -> None:
    """A server logs values that no constructor would accept."""
    patch.setattr("catalog._registry.base.validate", lambda _: None)


@caught_by(named("registry/test_old_entries.py::test_stricter_validators_change_no_result"))
def log_entries_validated(patch: pytest.MonkeyPatch) -> None:
    """A command runs validators when it is applied: a later version would refuse old entries."""
    patch.setattr("catalog._registry.calls.evolve_unchecked", evolve)


@caught_by(RegistryRuns("Replica"), REGISTRY_SWEEP)
def machine_looks_at_its_clock(patch: pytest.MonkeyPatch) -> None:
    """A server applies an entry by the time at which this server happens to apply it."""
    now = calls.now
    patch.setattr("catalog._registry.timers.now", lambda: evolve(now(), time=trio.current_time()))


@caught_by(
    named("test_guarantees.py::test_a_command_is_applied_once_if_the_leader_dies_with_its_answer")
)
def repetition_applied_again(patch: pytest.MonkeyPatch) -> None:
    """A command that is sent again after a change of the leader is applied again."""
    api.api_repetition_applied.apply(patch)


@caught_by(named("test_guarantees.py::test_each_entry_has_a_fresh_context"))
def entries_share_a_context(patch: pytest.MonkeyPatch) -> None:
    """A command's context variables reach the next command."""
    shared = Context()

    def mutated(running: Any) -> Context:
        shared.run(RUNNING_COMMAND.set, running)
        return shared

    patch.setattr(replicated_object, "context_of", mutated)


@caught_by(named("test_guarantees.py::test_a_leader_task_is_cancelled_when_its_term_ends"))
def work_outlives_its_term(patch: pytest.MonkeyPatch) -> None:
    """The work of a leader goes on after it was deposed."""
    patch.setattr(leader_task, "_term_as_leader", lambda _: 1)


# --- reading ----------------------------------------------------------------------------------


@caught_by(
    named("calls/test_query_cache.py::test_a_reader_confirms_the_leader_before_it_shares_a_watch")
)
def default_read_without_barrier(patch: pytest.MonkeyPatch) -> None:
    """A server answers a default read with what this server has, as if it were the newest."""

    async def mutated(it: Servers, query: Any, /, *args: Any, **kwargs: Any) -> Any:
        return (await it.read_stale_with_age(query, *args, **kwargs))[0]

    patch.setattr(Servers, "read", mutated)


@caught_by(named("calls/test_lagging_server.py::test_readers_learn_that_no_server_is_current"))
def age_hidden(patch: pytest.MonkeyPatch) -> None:
    """Stale results report an age of zero."""
    look = Servers.read_stale_with_age

    async def mutated(*args: Any, **kwargs: Any) -> Any:
        return (await look(*args, **kwargs))[0], 0.0

    patch.setattr(Servers, "read_stale_with_age", mutated)


@caught_by(named("client/test_subscriptions.py::test_transit_time_counts_towards_the_age"))
def age_counts_from_arrival(patch: pytest.MonkeyPatch) -> None:
    """The age of a result ignores the time for which the client was paused."""
    read = BaseSubscription._read

    async def mutated(subscription: Any, wait: float) -> None:
        await read(subscription, wait)
        subscription._last_current_at = trio.current_time()

    patch.setattr(BaseSubscription, "_read", mutated)


@caught_by(RegistryRuns("Index"), REGISTRY_SWEEP)
def answered_without_change(patch: pytest.MonkeyPatch) -> None:
    """A blocking query returns immediately, without a change."""
    wait = Servers._blocking_query

    async def mutated(it: Servers, copy: CacheEntry, ask: Any, after: int, options: Any) -> Any:
        if options.consistency is Consistency.STALE:  # or else subscribers would never rest
            return await wait(it, copy, ask, after, options)
        return await ask()

    patch.setattr(Servers, "_blocking_query", mutated)


@caught_by(
    named(
        "registry/services/test_part.py::test_a_removed_service_has_the_index_of_the_last_service_removal"
    )
)
def ended_topic_loses_its_index(patch: pytest.MonkeyPatch) -> None:
    """The index of a service falls when its last instance goes, so its readers keep waiting."""

    def forget(topic: str) -> None:
        calls.registry().indexes.changed.pop(topic)

    patch.setattr(tables, "note_end", forget)


@caught_by(named("calls/test_query_cache.py::test_readers_share_one_watch_and_wake_in_batches"))
def turns_without_limit(patch: pytest.MonkeyPatch) -> None:
    """All readers that a change wakes run before Raft sends its next heartbeat."""
    patch.setattr("catalog._cluster.fairness.TURNS_MAX", sys.maxsize)


@caught_by(named("cluster/test_fairness.py::test_rounds_are_short_only_while_the_process_is_slow"))
def slow_rounds_keep_their_size(patch: pytest.MonkeyPatch) -> None:
    """A server that is short of CPU time serves its clients instead of answering Raft."""
    patch.setattr("catalog._cluster.fairness.SLOW_ROUND_SECONDS", sys.maxsize)


@caught_by(named("cluster/rpc/test_codec.py::test_tags_are_refused_before_they_are_decoded"))
def tags_decoded(patch: pytest.MonkeyPatch) -> None:
    """The agent's port decodes CBOR tags, some of which take seconds."""
    patch.setattr("catalog._cluster.rpc.codec.load_message", cbor2.loads)


# --- copies and subscriptions -----------------------------------------------------------------


@caught_by(RegistryRuns("Order"), REGISTRY_SWEEP)
def change_left_out(patch: pytest.MonkeyPatch) -> None:
    """A subscriber is not told of the first of the changes in an answer."""
    find = BaseSubscription._diff_rows
    patch.setattr(
        BaseSubscription, "_diff_rows", lambda subscription, before: find(subscription, before)[1:]
    )


@caught_by(named("calls/test_lagging_server.py::test_a_subscription_fails_over_to_another_server"))
def copy_misses_a_change(patch: pytest.MonkeyPatch) -> None:
    """A copy stays with its server while that is behind, and takes its silence for no change."""
    patch.setattr(
        "quorumkit._tasks.interruptible_waits.InterruptibleWaits.interrupt", lambda *_: None
    )
    patch.setattr(Results, "connected", property(lambda _: True))


@caught_by(
    named(
        "calls/test_watches.py::test_a_watch_that_returns_to_its_replica_waits_until_that_has_caught_up"
    )
)
def watch_returns_to_a_lagging_replica(patch: pytest.MonkeyPatch) -> None:
    """A watch moves back to its server's replica before that has the results that it has shown."""
    read = quorum.Replica.read

    async def mutated(replica: Any, query: Any, /, *args: Any, **kwargs: Any) -> Any:
        return None if query is nothing else await read(replica, query, *args, **kwargs)

    patch.setattr(quorum.Replica, "read", mutated)


@caught_by(RegistryRuns("Copy|Order|Age|Convergence"), REGISTRY_SWEEP)
def copy_keeps_an_old_value(patch: pytest.MonkeyPatch) -> None:
    """A copy takes the index of a change, but misses its value."""
    step = Results.__anext__

    async def mutated(results: Any) -> Any:
        reply = await step(results)
        if not isinstance(reply, Reply):  # the watch of a token, for example
            return reply
        before = getattr(results, "mutated_last", reply)
        results.mutated_last = reply
        return evolve(reply, value=before.value)

    patch.setattr(Results, "__anext__", mutated)


# --- registrations and gossip -----------------------------------------------------------------

ANTI_ENTROPY = "agent/local/test_anti_entropy.py::test_"


@caught_by(named(f"{ANTI_ENTROPY}a_crash_between_disk_and_catalog_leaves_no_zombie"))
def deregistered_left_there(patch: pytest.MonkeyPatch) -> None:
    """Anti-entropy never removes entries that only the catalog has."""
    compare = AntiEntropy._compare

    async def mutated(it: AntiEntropy, changed: Any) -> list[str]:
        return [key for key in await compare(it, changed) if key in it._local.registrations]

    patch.setattr(AntiEntropy, "_compare", mutated)


@caught_by(named(f"{ANTI_ENTROPY}anti_entropy_reverts_external_changes_to_the_catalog"))
def catalog_never_compared(patch: pytest.MonkeyPatch) -> None:
    """The agent compares its registrations with the catalog only at its start."""
    patch.setattr(SyncInterval, "next_full", lambda _: 1e9)
    patch.setattr(anti_entropy, "REREGISTER_SECONDS", 0.0)


@caught_by(named("registry/services/test_part.py::test_a_sync_leaves_exactly_the_agents_checks"))
def sync_keeps_removed_checks(patch: pytest.MonkeyPatch) -> None:
    """A check that the agent has dropped stays in the catalog, where nobody updates it."""
    put = Services._put_instance

    def mutated(part: Services, old: Any, node: str, service: Any, states: Any) -> None:
        put(part, old, node, service, {**(old.states if old else {}), **states})

    patch.setattr(Services, "_put_instance", mutated)


@caught_by(
    named("agent/test_reconcile.py::test_a_failed_member_turns_critical_and_keeps_its_services")
)
def recovery_not_noticed(patch: pytest.MonkeyPatch) -> None:
    """A server leaves a node critical that gossip has found alive again."""
    patch.setattr(reconcile, "_is_in_sync", lambda view, member: view.node == member.node)


MUTATIONS: dict[str, Mutation] = {
    mutation.name: mutation
    for mutation in (*list(vars().values()), *vars(datacenters).values())
    if isinstance(mutation, Mutation)
}

if __name__ == "__main__":
    from tests.mutation.__main__ import main

    sys.exit(main(mutations=MUTATIONS))
