"""Broken rules of the registry: `python -m tests.sabotage.registry` says what each breaks.

The rows are plausible mistakes, some of which Consul or its clients have made. The registry's
simulator must detect each of them. `datacenters` has the rows about several data centres.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextvars import Context
from math import inf
from typing import Any

import pytest
import trio
from attrs import evolve

from catalog import Refuse, Store
from catalog.cluster import leader_task
from catalog.cluster.leader_watch import LeaderWatch
from catalog.features.kv.commands import Acquire, PutKey
from catalog.features.kv.delays import LockDelays
from catalog.client.locks import LiveSession
from catalog.features.kv.table import KEY_TABLE, KeyTable
from catalog.features.local import anti_entropy
from catalog.node.local.anti_entropy import AntiEntropy
from catalog.node.local.difference import difference
from catalog.features.services import reconcile
from catalog.features.services.commands import DeregisterService
from catalog.features.services.table import ServiceTable
from catalog.features.sessions import table as sessions_table
from catalog.features.sessions.table import require_session
from catalog.rpc.request import Consistency
from catalog.store.changes import ChangeLog
from catalog.store.leases import ExpireRow, LeaseClock
from catalog.store.replica import StoreReplica
from catalog.store.schema import FeatureSet
from catalog.store.store import ReplicatedStore
from catalog.store.versions import RaiseVersions
from catalog.watch.subscriptions import BaseSubscription
from quorum import MachineTooOld
from tests.sabotage import datacenters
from tests.sabotage.registry_runs import RegistryRuns
from tests.sabotage.rows import Named, Row, broken

# --- locks and sessions -----------------------------------------------------------------------


@broken(RegistryRuns("Lock-delay"))
def lock_delay_ignored(patch: pytest.MonkeyPatch) -> None:
    """A lock can be acquired during its lock-delay."""
    patch.setattr(LockDelays, "remaining_ms", lambda *_: 0)


@broken(RegistryRuns("Replica|Lock-delay"))
def lock_delay_not_in_snapshots(patch: pytest.MonkeyPatch) -> None:
    """Keeps lock-delays in memory only, as Consul does: a restored server knows of none."""
    patch.setattr(LockDelays, "snapshot", lambda _: ((), ()))


@broken(RegistryRuns("Exclusion"))
def lock_taken_from_its_holder(patch: pytest.MonkeyPatch) -> None:
    """Any session can acquire a lock that is already held."""
    acquire = Acquire.apply

    def sabotaged(command: Acquire, db: Store) -> Any:
        try:
            return acquire(command, db)
        except Refuse:
            require_session(db, command.session)
            keys, key = db[KEY_TABLE], command.key
            return keys.write(key, b"", session=command.session, lock_index=keys.next_lock(key))

    patch.setattr(Acquire, "apply", sabotaged)


@broken(RegistryRuns("Fencing"))
def fencing_token_not_counted(patch: pytest.MonkeyPatch) -> None:
    """Every holder gets the same fencing token."""
    patch.setattr(KeyTable, "next_lock", lambda *_: 1)


@broken(RegistryRuns("TTL"))
def session_expires_early(patch: pytest.MonkeyPatch) -> None:
    """A server ends a session before the time that its owner may count on."""
    patch.setattr(sessions_table, "GRACE_FACTOR", 0.5)


@broken(RegistryRuns("TTL", first=12))
def renewal_not_noted(patch: pytest.MonkeyPatch) -> None:
    """A server answers a renewal, and goes on counting from when the session began."""
    patch.setattr(LeaseClock, "renew", lambda *_, **__: True)


@broken(RegistryRuns("Abandoned"))
def session_never_expires(patch: pytest.MonkeyPatch) -> None:
    """Sessions never expire, so crashed holders keep their locks."""
    patch.setattr(LeaseClock, "follow", lambda *_, **__: None)


@broken(
    Named(
        "tests/catalog/features/kv/test_live_session.py"
        "::test_tasks_of_one_session_hold_a_lock_one_after_the_other",
        rows="tests.sabotage.registry",
    )
)
def key_not_reserved_for_one_task(patch: pytest.MonkeyPatch) -> None:
    """Two tasks of one session can hold the same lock."""
    patch.setattr(
        LiveSession,
        "reserve",
        lambda session, _, entry: entry is None or entry.session in ("", session.id),
    )


# --- reading ----------------------------------------------------------------------------------


@broken(RegistryRuns("Linearizability", first=2))
def default_read_without_barrier(patch: pytest.MonkeyPatch) -> None:
    """A server answers a default read with what this server has, as if it were the newest."""
    prepare = StoreReplica._prepare

    async def sabotaged(
        replica: StoreReplica, consistency: Consistency, max_stale: float | None = None
    ) -> float:
        if consistency is Consistency.STALE:
            return await prepare(replica, consistency, max_stale)
        await trio.lowlevel.checkpoint()
        return 0.0

    patch.setattr(StoreReplica, "_prepare", sabotaged)


@broken(RegistryRuns("Linearizability"))
def compare_and_set_without_comparing(patch: pytest.MonkeyPatch) -> None:
    """Compare and set writes without comparing the index."""
    put = PutKey.apply
    patch.setattr(PutKey, "apply", lambda command, db: put(evolve(command, cas=None), db))


@broken(RegistryRuns("Age"))
def age_hidden(patch: pytest.MonkeyPatch) -> None:
    """Stale results report an age of zero."""
    patch.setattr(StoreReplica, "age", property(lambda _: 0.0))


@broken(
    Named(
        "tests/catalog/watch/test_subscriptions.py::test_transit_time_counts_towards_the_age",
        rows="tests.sabotage.registry",
    )
)
def age_counts_from_arrival(patch: pytest.MonkeyPatch) -> None:
    """The age of a result ignores the time for which the client was paused."""
    take = BaseSubscription._take

    def sabotaged(following: Any, news: Any, *, asked: float) -> bool:
        return take(following, evolve(news, held=inf), asked=asked)

    patch.setattr(BaseSubscription, "_take", sabotaged)


@broken(RegistryRuns("Index"))
def answered_without_news(patch: pytest.MonkeyPatch) -> None:
    """A blocking query returns immediately, without a change."""

    async def sabotaged(_: StoreReplica, __: object, ___: int, found: Any) -> Any:
        await trio.lowlevel.checkpoint()
        return found

    patch.setattr(StoreReplica, "_wait_above", sabotaged)


# --- subscriptions ----------------------------------------------------------------------------


@broken(RegistryRuns("Order|Copy|Convergence"))
def change_left_out(patch: pytest.MonkeyPatch) -> None:
    """A server sends only the newest of several changes since the last answer."""
    since = ChangeLog.since

    def sabotaged(history: ChangeLog[Any], name: str, after: int) -> Any:
        found = since(history, name, after)
        return found if found is None else found[-1:]

    patch.setattr(ChangeLog, "since", sabotaged)


@broken(RegistryRuns("Order|Copy|Convergence", first=1))
def history_complete_after_restore(patch: pytest.MonkeyPatch) -> None:
    """A server treats its history as complete after it has restored a snapshot."""
    restore_end = ServiceTable.restore_end
    patch.setattr(ServiceTable, "restore_end", lambda table, _: restore_end(table, 0))


@broken(
    Named(
        "tests/catalog/watch/test_multiplexer.py::test_a_lost_answer_loses_no_change",
        rows="tests.sabotage.registry",
    )
)
def repeated_poll_accepted(patch: pytest.MonkeyPatch) -> None:
    """A server continues a session although the answer to a poll was lost."""
    patch.setattr("catalog.watch.server.Subscriber.accepts", lambda *_: True)


@broken(
    Named(
        "tests/catalog/features/acl/test_operations.py"
        "::test_a_subscription_gets_nothing_after_a_revocation",
        rows="tests.sabotage.registry",
    )
)
def pushes_not_authorized(patch: pytest.MonkeyPatch) -> None:
    """A server pushes changes without checking the present permissions of their subscriber."""
    patch.setattr(
        "catalog.registry.access.authorizer.Authorizer._push",
        lambda _, caller, push, found: push(caller.visible(found)),
    )


# --- registrations and gossip -----------------------------------------------------------------


@broken(RegistryRuns("Zombie|Registration"))
def deregistered_left_there(patch: pytest.MonkeyPatch) -> None:
    """Anti-entropy never removes entries that only the catalog has."""
    patch.setattr(
        anti_entropy,
        "difference",
        lambda *arguments, **options: [
            (key, command)
            for key, command in difference(*arguments, **options)
            if not isinstance(command, DeregisterService)
        ],
    )


@broken(RegistryRuns("Lost|Zombie", first=1))
def catalog_never_compared(patch: pytest.MonkeyPatch) -> None:
    """The agent never compares its registrations with the catalog."""

    async def sabotaged(_: AntiEntropy, _now: float) -> None:
        await trio.sleep_forever()

    patch.setattr(AntiEntropy, "_run_round", sabotaged)


@broken(RegistryRuns("Gossip|Lost"))
def recovery_not_noticed(patch: pytest.MonkeyPatch) -> None:
    """A server leaves a node critical that gossip has found alive again."""
    member = reconcile._reconcile_member

    def sabotaged(one: Any, view: Any) -> Iterator[Any]:
        if not one.health.alive or view is None:
            yield from member(one, view)

    patch.setattr(reconcile, "_reconcile_member", sabotaged)


# --- replication ------------------------------------------------------------------------------


@broken(RegistryRuns("Replica"))
def machine_looks_at_its_clock(patch: pytest.MonkeyPatch) -> None:
    """A server applies an entry by the time at which this server happens to apply it."""
    run = ReplicatedStore.run

    def sabotaged(store: ReplicatedStore, command: Any) -> Any:
        stamp, store.clock = store.clock, int(trio.current_time() * 1000)
        try:
            return run(store, command)
        finally:
            store.clock = stamp

    patch.setattr(ReplicatedStore, "run", sabotaged)


@broken(
    Named(
        "tests/catalog/store/test_old_entries.py::test_stricter_validators_change_no_result",
        rows="tests.sabotage.registry",
    )
)
def log_entries_validated(patch: pytest.MonkeyPatch) -> None:
    """A server validates commands when they are applied: a later version would refuse old ones."""
    decode = FeatureSet.decode
    patch.setattr(
        FeatureSet, "decode", lambda schema, data, **_: decode(schema, data, validate=True)
    )


@broken(
    Named(
        "tests/catalog/test_shared_reads.py::test_readers_share_a_read_and_take_turns",
        rows="tests.sabotage.registry",
    )
)
def turns_without_limit(patch: pytest.MonkeyPatch) -> None:
    """All readers that a change wakes run before Raft sends its next heartbeat."""
    patch.setattr("catalog.turns.TURNS_PER_ROUND", sys.maxsize)


@broken(
    Named(
        "tests/catalog/rpc/test_frames.py::test_tags_are_refused_before_they_are_decoded",
        rows="tests.sabotage.registry",
    )
)
def tags_decoded(patch: pytest.MonkeyPatch) -> None:
    """The server port decodes CBOR tags, some of which take seconds."""
    patch.setattr("catalog.rpc.codec.options_for_values", lambda _size: {})


# --- the store and the versions of features ---------------------------------------------------


@broken(
    Named(
        "tests/catalog/store/test_versions.py"
        "::test_a_server_stops_at_an_entry_that_it_does_not_know",
        rows="tests.sabotage.registry",
    )
)
def unknown_entry_skipped(patch: pytest.MonkeyPatch) -> None:
    """A server skips a command of a later release, and goes on."""
    decode = ReplicatedStore._decode

    def sabotaged(store: ReplicatedStore, payload: bytes, index: int) -> Any:
        try:
            return decode(store, payload, index)
        except MachineTooOld:
            return RaiseVersions({})

    patch.setattr(ReplicatedStore, "_decode", sabotaged)


@broken(
    Named(
        "tests/catalog/store/test_versions.py"
        "::test_a_rolling_upgrade_takes_effect_with_the_last_server",
        rows="tests.sabotage.registry",
    )
)
def new_command_accepted_early(patch: pytest.MonkeyPatch) -> None:
    """An upgraded leader appends a command that other servers do not know."""
    patch.setattr(ReplicatedStore, "entry_of", lambda _store, _command, payload: payload)


@broken(
    Named(
        "tests/catalog/store/test_versions.py"
        "::test_a_rollback_is_possible_until_the_version_is_raised",
        rows="tests.sabotage.registry",
    )
)
def version_raised_by_the_leader_alone(patch: pytest.MonkeyPatch) -> None:
    """A leader activates its own versions, whatever the other servers support."""
    patch.setattr(
        "catalog.store.replica.may_activate_release", lambda server, **_: server.is_leader
    )


@broken(
    Named(
        "tests/catalog/store/test_versions.py::test_a_new_feature_waits_for_all_servers",
        rows="tests.sabotage.registry",
    )
)
def triggers_of_a_new_feature_run_early(patch: pytest.MonkeyPatch) -> None:
    """The triggers of a feature run before all servers have it."""
    set_versions = ReplicatedStore._set_versions

    def sabotaged(store: ReplicatedStore, recorded: Any) -> None:
        with pytest.MonkeyPatch.context() as inner:
            inner.setattr(ReplicatedStore, "version", lambda *_: 1)
            inner.setattr(store, "active", None)  # so that each table counts as recorded
            set_versions(store, recorded)

    patch.setattr(ReplicatedStore, "_set_versions", sabotaged)


@broken(
    Named(
        "tests/catalog/store/test_versions.py"
        "::test_an_entry_that_would_stop_the_servers_is_never_appended",
        rows="tests.sabotage.registry",
    )
)
def internal_commands_open_to_clients(patch: pytest.MonkeyPatch) -> None:
    """A client can send the commands that only servers may write."""
    patch.setattr(FeatureSet, "is_public", lambda *_: True)


@broken(
    Named(
        "tests/catalog/store/test_table.py::test_a_refused_command_of_a_batch_is_undone_alone",
        rows="tests.sabotage.registry",
    )
)
def refused_command_not_undone(patch: pytest.MonkeyPatch) -> None:
    """What a command changed before its refusal stays."""
    patch.setattr(ReplicatedStore, "undo", lambda *_: None)


# --- the promise of `do`, and the leader's work ---


@broken(RegistryRuns("Once|Linearizability", first=5))
def repetition_applied_again(patch: pytest.MonkeyPatch) -> None:
    """The leader appends commands without their sessions."""
    datacenters.drop_envelopes(patch)


@broken(
    Named(
        "tests/catalog/cluster/test_expiry.py::test_a_silent_leader_expires_no_healthy_provider",
        rows="tests.sabotage.registry",
    )
)
def replaced_leader_awaited(patch: pytest.MonkeyPatch) -> None:
    """A request waits for a silent server until its connection times out."""
    patch.setattr(LeaderWatch, "_abandon", lambda *_: None)


@broken(
    Named(
        "tests/catalog/test_promise.py::test_the_leaders_work_ends_with_its_term",
        rows="tests.sabotage.registry",
    )
)
def work_outlives_its_term(patch: pytest.MonkeyPatch) -> None:
    """The work of a leader goes on after it was deposed."""
    patch.setattr(leader_task, "_term_as_leader", lambda _: 1)


@broken(
    Named(
        "tests/catalog/test_promise.py::test_each_entry_has_a_fresh_context",
        rows="tests.sabotage.registry",
    )
)
def entries_share_a_context(patch: pytest.MonkeyPatch) -> None:
    """A command's context variables reach the next command."""
    shared = Context()
    patch.setattr("catalog.store.store.Context", lambda: shared)


@broken(
    Named(
        "tests/catalog/cluster/test_expiry.py"
        "::test_a_row_that_has_changed_survives_the_earlier_decision",
        rows="tests.sabotage.registry",
    )
)
def changed_row_expires(patch: pytest.MonkeyPatch) -> None:
    """A row is removed although it was written after the leader's decision."""
    patch.setattr(ExpireRow, "apply", lambda it, db: db[db.tables[it.table]].delete(it.key))


@broken(
    Named(
        "tests/catalog/cluster/test_expiry.py::test_a_pause_of_the_leader_does_not_count",
        rows="tests.sabotage.registry",
    )
)
def pause_counts(patch: pytest.MonkeyPatch) -> None:
    """Rows expire while their leader is paused, and can take no renewals."""
    patch.setattr("catalog.cluster.expiry.Expiry._now", lambda _: trio.current_time())


ROWS: dict[str, Row] = {
    row.name: row
    for row in (*list(vars().values()), *vars(datacenters).values())
    if isinstance(row, Row)
}

if __name__ == "__main__":
    from tests.sabotage.__main__ import main

    sys.exit(main(rows=ROWS))
