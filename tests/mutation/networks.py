"""Mutations of dialing, of listening, and of requests that wait at a server that is behind."""

from __future__ import annotations

from catalog._cluster.rpc.serving import _Calls
from quorum import settings
from quorumkit._dialer import policy
from quorumkit._tasks.interruptible_waits import InterruptibleWaits
from rumor._core import updates
from tests.mutation.framework import NamedTest, caught_by
from tests.mutation.replicas import COMPARISON

DIALER = "tests/quorumkit/test_dialer.py::test_"
BEHIND = "tests/catalog/calls/test_lagging_server.py::test_"
CONFLICTS = "tests/rumor/core/test_conflicts.py::test_"
SLOW = "tests/catalog/cluster/rpc/test_unresponsive.py::test_a_slow_"
LISTENING = "test_only_a_host_name_in_members_lets_a_server_listen_on_all_addresses"


@caught_by(NamedTest(f"{DIALER}cached_addresses_are_used_during_a_dns_outage"))
def dialer_forgets_addresses(patch):
    """A lookup that fails replaces the last good answer."""
    collect = policy._Server.collect_lookup

    def forget(server, now):
        collect(server, now)
        if server.lookup_error:
            server.hosts = []

    patch.setattr(policy._Server, "collect_lookup", forget)


@caught_by(NamedTest(f"tests/quorum/test_settings.py::{LISTENING}"))
def server_listens_everywhere(patch):
    """A server listens on all addresses although `members` gives it one IP address."""
    patch.setattr(settings, "is_ip_address", lambda _host: False)


@caught_by(
    NamedTest(f"{BEHIND}a_blocking_query_fails_over_to_another_server"),
    NamedTest(f"{COMPARISON}test_a_waiting_watch_fails_when_its_server_has_diverged"),
)
def waits_stay_behind(patch):
    """A server that falls behind or differs keeps the requests that wait at it."""
    patch.setattr(InterruptibleWaits, "interrupt", lambda *_: None)
    patch.setattr("quorum._replica.service.polls.Polls.interrupt", lambda *_: None)


@caught_by(NamedTest(f"{SLOW}request_that_makes_progress_outlasts_the_timeout"))
def slow_transfers_time_out(patch):
    """A request to an agent times out although its bytes still flow."""
    patch.setattr(_Calls, "_report_progress", lambda *_: None)


@caught_by(NamedTest(f"{BEHIND}a_subscription_leaves_a_frozen_server"))
def missed_pings_go_unnoticed(patch):
    """A subscription stays at a frozen server until its connection ends."""
    patch.setattr("quorum._client.core.connection.ClientConnection.check", lambda _: None)


@caught_by(NamedTest(f"{CONFLICTS}an_address_change_is_not_a_name_conflict"))
def any_process_moves_a_member(patch):
    """A second process with a member's name takes that name from its living owner."""
    patch.setattr(
        updates, "_is_address_change", lambda held, alive: alive.incarnation > held.incarnation
    )
