"""Mutations of the watches and subscriptions that wait at a server, and of what they share."""

from __future__ import annotations

from attrs import evolve

from catalog._agent.access.control import AccessControl
from catalog._calls.lookup_deltas import SentLookups
from catalog._cluster.rpc.shared_calls import SharedCalls
from quorum._client.core.client import ClientCore
from quorum._objects.rows import Patch
from quorum._replica.queries import QueryRunner
from quorum._replica.service import polls
from quorum._replica.service.service import Service
from quorum._replica.service.service_health import ServiceHealth
from quorum._replica.watches import Watches
from tests.mutation.framework import NamedTest, caught_by

POLLS = "tests/quorum/replica/service/test_polls.py::test_"
LIMITS = "tests/quorum/client/test_client_limits.py::test_"
SHARED = "tests/catalog/cluster/rpc/test_shared_calls.py::test_"


@caught_by(NamedTest(POLLS + "a_watch_does_not_go_back_in_time_at_a_lagging_server"))
def poll_skips_its_barrier(patch):
    """A watch that has moved to a lagging server gets an older result there."""

    async def skip(_health):
        pass

    patch.setattr(ServiceHealth, "read_barrier", skip)


@caught_by(NamedTest(POLLS + "a_result_is_shared_only_among_callers_with_the_same_token"))
def tokens_share_a_watch(patch):
    """Watches with different tokens share a run."""
    add = Watches.add
    patch.setattr(Watches, "add", lambda self, _, it, caller: add(self, it.keys[-1:], it, caller))


@caught_by(NamedTest(POLLS + "no_results_pile_up_for_a_client_that_reads_slowly"))
def results_pile_up(patch):
    """A server keeps outdated results for a client that does not read them."""
    patch.setattr(polls._Client, "limit_results", lambda *_: None)


@caught_by(NamedTest(POLLS + "watchers_with_different_bases_each_get_a_patch_that_fits"))
def patch_for_another_base(patch):
    """All watchers of a query get the same patch, whatever their last results were."""
    patch.setattr(Patch, "fits", lambda *_: True)


@caught_by(NamedTest(POLLS + "an_idle_watch_is_renewed_and_stays_connected"))
def polls_never_expire(patch):
    """A server never answers an idle watch, so its client times out."""
    patch.setattr(polls.Polls, "expire", lambda *_, **__: None)


@caught_by(NamedTest(POLLS + "the_watches_of_a_closed_connection_free_their_room"))
def polls_outlive_their_connection(patch):
    """The watches of closed connections fill a server."""
    patch.setattr(polls.Polls, "disconnect", lambda *_: None)


@caught_by(
    NamedTest("tests/quorum/replica/test_stuck.py::test_one_query_stops_at_most_one_server[True]")
)
def retried_watch_blocks_the_next_server(patch):
    """A server runs the retry of a watch in its event loop, like any quick query."""
    answer = QueryRunner.answer_or_postpone
    patch.setattr(
        QueryRunner, "answer_or_postpone", lambda self, it: answer(self, evolve(it, is_retry=False))
    )


@caught_by(NamedTest(LIMITS + "excess_watches_wait_for_room_and_block_no_other_call"))
def watches_crowd_out_writes(patch):
    """Watches count towards the memory for all other requests."""
    check = Service._check_memory

    def mutated(service):
        service._polls._check_room(polls.POLL_BYTES)
        check(service)

    patch.setattr(Service, "_check_memory", mutated)


@caught_by(NamedTest(LIMITS + "a_watch_that_a_full_server_refuses_is_not_connected"))
def refused_watch_stays_connected(patch):
    """A watch that a full server refuses misses changes, and does not say so."""
    handle = ClientCore._handle_error_reply

    def mutated(core, request, *arguments):
        was_connected = request.view.is_connected
        handle(core, request, *arguments)
        request.view.is_connected = was_connected

    patch.setattr(ClientCore, "_handle_error_reply", mutated)


@caught_by(NamedTest(SHARED + "a_revocation_ends_all_subscriptions_of_its_token_and_no_other"))
def tokens_share_a_subscription(patch):
    """Subscriptions with different tokens share a run."""
    join = SharedCalls.join

    def mutated(calls, call, frame, execute):
        join(calls, call, frame._replace(body=b""), execute)

    patch.setattr(SharedCalls, "join", mutated)


@caught_by(NamedTest(SHARED + "identical_subscriptions_share_a_run_unless_decisions_are_logged"))
def shared_run_hides_decisions(patch):
    """An audit log shows only the first of several identical subscriptions."""
    patch.setattr(AccessControl, "may_share", lambda _: True)


@caught_by(NamedTest(SHARED + "a_read_does_not_join_a_run_that_has_begun"))
def lookup_joins_too_late(patch):
    """A lookup takes the result of a read that began before it."""
    initialize = SharedCalls.__init__

    def mutated(calls, nursery, may_share, *, waits, reads):
        initialize(calls, nursery, may_share, waits=reads or waits, reads="")

    patch.setattr(SharedCalls, "__init__", mutated)


@caught_by(NamedTest(SHARED + "connections_with_different_bases_get_their_own_deltas"))
def delta_for_another_base(patch):
    """All subscribers of a service get the same delta, whatever their last results were."""
    encode = SentLookups.encode

    def mutated(sent, call, reply, deltas):
        if deltas:
            deltas |= {id(slot.parts): next(iter(deltas.values())) for slot in sent._slots.values()}
        return encode(sent, call, reply, deltas)

    patch.setattr(SentLookups, "encode", mutated)
