"""Broken rules of the client's core, and of its drivers."""

from __future__ import annotations

import re

import pytest
from attrs import frozen

from quorum._remote.core import choice
from quorum._remote.core.client import ClientCore
from quorum._remote.core.requests import ClientRequest
from quorum._remote.core.session import SessionWindow
from quorum._remote.drivers.on_threads import ThreadDriver
from quorum._remote.service import Service
from tests.mutation.rows import Named, Row, Verdict, broken
from tests.simulation.client.run import run
from tests.simulation.raft.world.invariants import Violation

SEEDS_MAX = 200
STORY = "tests/simulation/test_quorum_client.py::test_"
DRIVERS = "tests/quorum/remote/test_drivers.py::test_"


@frozen
class ClientSeeds:
    """Runs the simulator of the client until one of these promises is broken."""

    promises: str

    def watch(self, row: Row) -> Verdict:
        """See `Watcher.watch`."""
        with pytest.MonkeyPatch.context() as patch:
            row.break_rule(patch)
            for seed in range(SEEDS_MAX):
                try:
                    run(seed)
                except Violation as violation:
                    if re.search(self.promises, violation.promise):
                        return Verdict(f"client simulation: {violation.promise}", True, seed + 1)
        return Verdict(f"client simulation: {self.promises}", caught=False, seeds=SEEDS_MAX)


@broken(ClientSeeds("Exactly once"))
def client_renumbers_repetition(patch):
    """Each attempt of a write gets a new sequence number."""
    repeat = ClientCore._repeat

    def mutated(core, request, now, **how):
        repeat(core, request, now, **how)
        if request.session is not None:
            request.session.release(request.sequence)
            core._unnumbered.append(core._queue.pop())

    patch.setattr(ClientCore, "_repeat", mutated)


@broken(ClientSeeds("Exactly once"), ClientSeeds("Nothing was written"))
def client_forgets_doubt(patch):
    """A write whose connection broke counts as not sent, even when its session has expired."""
    repeat = ClientCore._repeat
    patch.setattr(
        ClientCore, "_repeat", lambda *arguments, **_: repeat(*arguments, may_have_arrived=False)
    )


@broken(Named(STORY + "closing_says_which_writes_were_sent"))
def client_ignores_attempt_in_flight(patch):
    """Only the attempts that have ended can put a write in doubt."""
    patch.setattr(ClientRequest, "may_have_happened", property(lambda request: request.in_doubt))


@broken(ClientSeeds("No needless doubt"))
def client_doubts_unsent_write(patch):
    """Each write whose time is over is in doubt."""
    patch.setattr(ClientRequest, "may_have_happened", property(lambda request: request.writes))


@broken(ClientSeeds("Cancellation"))
def client_sends_cancelled_call(patch):
    """A cancelled call stays in its request."""
    patch.setattr(ClientCore, "cancel", lambda _core, call: setattr(call, "is_over", True))


@broken(ClientSeeds("Window"))
def client_overruns_window(patch):
    """Any number of writes may be in flight."""
    patch.setattr(SessionWindow, "has_room", True)


@broken(ClientSeeds("Timeout"))
def client_has_no_timeout(patch):
    """A request is repeated for as long as the outage lasts."""
    patch.setattr(ClientCore, "_time_out", lambda *_: None)


@broken(ClientSeeds("Leader"))
def client_stays_at_follower(patch):
    """A client never moves to the leader."""
    patch.setattr(choice.ServerChoice, "move", lambda *_: None)


@broken(Named(STORY + "a_slow_query_is_not_begun_again_while_its_server_lives"))
def read_ends_with_another_request(patch):
    """A client repeats its reads, too, when it leaves a server that is still alive."""
    patch.setattr(ClientRequest, "is_costly", False)


@broken(Named(STORY + "a_blocked_loop_fails_no_call"))
def blocked_loop_counts_as_waiting(patch):
    """The timeout of a call runs on while its client cannot."""
    patch.setattr(ClientCore, "_resume", lambda *_: None)


@broken(Named(DRIVERS + "a_server_without_a_leader_sends_its_watches_away"))
def watch_waits_without_leader(patch):
    """A server that is cut off lets its watches wait."""
    patch.setattr(Service, "_why_behind", lambda _: "")


@broken(Named(DRIVERS + "a_client_survives_an_exception_from_a_signal_handler"))
def interrupted_core_is_kept(patch):
    """A client of threads goes on with a core whose step was cut short."""
    patch.setattr(ThreadDriver, "_start_afresh", lambda _: None)
