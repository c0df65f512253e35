"""Mutations of batches."""

from __future__ import annotations

from quorum import Moment
from quorum._machine.sessions import Sessions
from quorum._machine.snapshot_header import Header
from quorum._replica.batches import Batches, CallBatch, QueuedCall
from quorum._replica.service.answers import Answers
from quorum.lowlevel import Replicated
from tests.mutation.api import Procedure
from tests.mutation.framework import NamedTest, caught_by

MOMENTS = "tests/quorum/replica/test_moments.py::test_"
TESTS = "tests/quorum/replica/test_batches.py::test_"


@caught_by(NamedTest(TESTS + "a_cancelled_call_is_not_retried_with_its_batch"))
def cancelled_call_repeated(patch):
    """Each attempt of a batch has all its calls."""
    patch.setattr(CallBatch, "requests", lambda batch: [call.request for call in batch.calls])


@caught_by(
    Procedure("do_nothing", "Nothing was written"),
    NamedTest(
        "tests/quorum/replica/test_batches.py::test_a_call_that_is_cancelled_at_once_is_not_sent[replica]"
    ),
)
def api_cancelled_call_sent(patch):
    """A call stays in its batch although its caller was cancelled before the batch was sent."""

    def mutated(call):
        call._task = None

    patch.setattr(QueuedCall, "cancel", mutated)


@caught_by(
    Procedure("do_nothing", "Exactly once"),
    NamedTest(
        "tests/quorum/replica/test_batches.py::test_an_exception_that_cannot_be_reconstructed_fails_no_other_call[replica]"
    ),
)
def api_results_mixed_up(patch):
    """The callers of a batch get the results in another order."""
    settle = CallBatch.settle

    def mutated(batch, answers):
        settle(batch, reversed(answers))

    patch.setattr(CallBatch, "settle", mutated)


@caught_by(NamedTest(TESTS + "each_batched_command_gets_a_unique_moment[replica]"))
def moment_shared(patch):
    """The calls of an entry all get its log index."""
    patch.setattr(Replicated, "_next_moment", lambda _, index, stamp: Moment(index, stamp / 1000))


@caught_by(NamedTest(MOMENTS + "call_sequence_numbers_increase_through_a_snapshot_and_a_recovery"))
def number_not_in_snapshots(patch):
    """A restarted server gives out numbers again."""
    patch.setattr("quorum._objects.replicated_object.Header", lambda version, _: Header(version, 0))


@caught_by(NamedTest(TESTS + "a_read_does_not_join_a_barrier_that_is_in_progress"))
def read_joins_late(patch):
    """A batch takes calls until it ends."""
    perform = Batches.perform

    async def mutated(batches, batch):
        batches._open_batch = batch
        await perform(batches, batch)
        batches._open_batch = None

    patch.setattr(Batches, "perform", mutated)


@caught_by(NamedTest(TESTS + "requests_are_limited_in_bytes[replica]"))
def batch_of_any_size(patch):
    """The size of a call does not count."""
    patch.setattr("quorum._replica.batches.CALL_OVERHEAD_BYTES", -4000)


@caught_by(NamedTest(TESTS + "results_have_their_own_limits[replica]"))
def results_share_a_limit(patch):
    """The results of a batch count as one."""
    patch.setattr(Sessions, "_encode_each", Sessions._encode)


@caught_by(NamedTest(TESTS + "results_have_their_own_limits[client]"))
def reply_of_any_size(patch):
    """All answers to a batch are sent in one message."""

    async def mutated(_answers):
        pass

    patch.setattr(Answers, "flush", mutated)
