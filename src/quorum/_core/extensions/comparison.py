"""Compares the replicas' states to detect divergence.

Raft delivers the same commands to every server, but states can still diverge if a command is not
deterministic or something else modifies the state. Each driver therefore reports digests of its
state (`quorum._trio.digest_taker`). The leader broadcasts all known digests whenever there are new
ones, and once per election timeout. Each follower replies with its own.

Each server judges its own state. The *jury* consists of the servers that respond to the leader and
are not outvoted.

1. The correct state is the one held by a majority of voters. Failing that, it is the state chosen
   by an operator, or the only state in the jury.
2. A server with a different state is *outvoted*. It serves no requests (see `outvoted`), even after
   a restart. It still votes and stores entries, so failure tolerance is unaffected.
3. An outvoted server adopts the leader's state once both run the same code (see `repair`), and
   resumes serving when a comparison confirms its state.
4. After startup or a repair, a server requests a comparison, which the leader triggers with a log
   entry. The server is not ready until then, so a rollout that waits for readiness stops at the
   first divergence.
5. An outvoted leader transfers leadership to the jury. If the jury contains no voter, an operator
   must choose a state.
6. Any other divergence is a *tie*, and no state is replaced. Tied servers are not ready and reject
   linearizable reads. They send no snapshot, because a copy would count as a second vote. The tie
   lasts, even across restarts, until a majority agrees or an operator chooses.

A rollout that ignores readiness deploys an outvoted server's code to more servers. The majority has
already ruled against that code, so these servers do not cause a tie.
"""

from __future__ import annotations

from typing import Final

from quorum._core import majority
from quorum._core.effects import Report
from quorum._core.events import Digested
from quorum._core.extensions import repair, schemas
from quorum._core.messages import DIGESTS_MAX, Digest, Digests, Index, Kind, NodeId, ServerDigests
from quorum._core.state import Difference, State, Transfer
from quorum.errors import CHOOSE_A_STATE, END_A_TIE

OWN_DIGESTS_MAX: Final = 1024
"""The number of its own digests that a server keeps, because the digests of other servers for the
same indexes may arrive much later."""

PATIENCE_TIMEOUTS: Final = 4
"""Election timeouts without an answer after which a server leaves the jury."""

HAND_OVER_TIMEOUTS: Final = 4
"""Election timeouts between two attempts to hand over, because each interrupts the writes."""

COMPARE: Final = b"compare"
"""The payload of a no-op entry after which all servers take a digest."""

VERDICTS: Final = ("state_differs", "state_tied", "state_agrees", "state_accepted")
"""The events of the reports with which a server becomes outvoted or tied, or ceases to be."""

NO_TAG: Final = 0
"""The tag of a transfer that no caller has requested."""


def start(state: State, code: int, difference: Difference | None) -> None:
    """Take over the identity of the code, and a finding from before the restart."""
    comparison = state.comparison
    comparison.code, comparison.is_required = code, bool(code)
    if difference is not None and state.log.members.voters != (state.id,):
        comparison.difference, comparison.decided = difference, difference.last
        state.outvoted = comparison.has_restarted = difference.outvoted
        comparison.is_tied = not difference.outvoted


def on_digested(state: State, event: Digested) -> None:
    """Keep a digest of our own state. A second one for an index replaces the first."""
    own = state.comparison.own
    own[event.digest.index] = event.digest
    state.comparison.environment = event.environment
    state.comparison.next_exchange = state.now
    if len(own) > OWN_DIGESTS_MAX:
        del own[next(iter(own))]


def exchange_if_due(state: State) -> None:
    """On the leader: send the digests of the jury to the followers, which respond with theirs."""
    comparison, timeout = state.comparison, state.config.election_timeout
    if not (comparison.own or comparison.code) or state.now < comparison.next_exchange:
        return
    comparison.next_exchange = state.now + timeout
    comparison.others = {
        name: comparison.others.get(name, ServerDigests(name, "", ()))
        for name, peer in state.peers.items()
        if state.now - peer.contact < PATIENCE_TIMEOUTS * timeout and not peer.is_outvoted
    }
    ours = _own_row(state)
    rows = (*([] if state.outvoted else [ours]), *comparison.others.values())
    codes = [_outvoted_code(state), *(peer.outvoted_code for peer in state.peers.values())]
    comparison.outvoted_code = max(codes)
    message = Digests(
        state.term, rows, outvoted_code=max(codes), schemas=schemas.for_followers(state)
    )
    for name in state.peers:
        state.send(name, message)
    _order_comparison(state, ours.wanted)
    if state.outvoted:
        _hand_over(state)
    elif (
        comparison.own
        and (state.peers or comparison.is_tied)
        and not any(map(state.log.members.is_voter, comparison.others))
    ):
        _compare_states(state, max(comparison.own), {})  # we are the whole jury


def on_digests(state: State, sender: NodeId, message: Digests) -> None:
    """Note the digests of a follower, or all that the leader knows, and compare ours with them."""
    comparison = state.comparison
    rows = {row.server: row for row in message.rows if row.server != state.id}
    if sender == state.leader:
        comparison.others, comparison.outvoted_code = rows, message.outvoted_code
        answer = Digests(
            state.term,
            (_own_row(state),),
            outvoted=state.outvoted or state.needs_state,
            outvoted_code=_outvoted_code(state),
            schemas=schemas.on_leader_schemas(state, message.schemas),
        )
        state.send(sender, answer)
        if state.outvoted:
            repair.ask_if_due(state, rows.get(sender))
    elif sender in state.peers and sender in rows:
        state.peers[sender].outvoted_code = message.outvoted_code
        schemas.on_follower_schemas(state, message.schemas)
        _on_follower_row(state, rows[sender], is_outvoted=message.outvoted)
    else:
        return
    _compare_environments(state)
    if comparison.is_required and _is_incomparable(state):
        comparison.is_required = False
    for index, digests in _digests_by_index(state):
        _compare_states(state, index, digests)
        for name, digest in digests.items():
            _compare_results(state, name, digest)


def on_state_accepted(state: State) -> None:
    """Join the jury again, because an operator has chosen our state."""
    if state.outvoted or state.comparison.is_tied:
        state.comparison.is_chosen = True
        _rejoin_jury(state, max(state.comparison.own, default=0))
        state.out.append(
            Report("state_accepted", "goes on with its state, as an operator has chosen")
        )


def _on_follower_row(state: State, row: ServerDigests, *, is_outvoted: bool) -> None:
    comparison = state.comparison
    state.peers[row.server].is_outvoted = is_outvoted
    if is_outvoted:
        comparison.others.pop(row.server, None)
    elif comparison.others.get(row.server) != row:
        comparison.others[row.server], comparison.next_exchange = row, state.now
    _order_comparison(state, row.wanted)


def _order_comparison(state: State, wanted: Index) -> None:
    """On the leader: append a `COMPARE`, unless this term has one at this index or a later one."""
    comparison = state.comparison
    may_append = not (state.founding or state.is_handing_over)
    if wanted and may_append and comparison.ordered < (state.term, wanted):
        comparison.ordered = state.term, state.append(Kind.NOOP, (COMPARE,))


def _is_incomparable(state: State) -> bool:
    """Return whether too many voters encode their states in another way than we do."""
    comparison = state.comparison
    if not comparison.own:
        return False
    ours = next(reversed(comparison.own.values()))
    rows = comparison.others.items()
    votes = {name: row.digests[-1].format == ours.format for name, row in rows if row.digests}
    return majority.lost(state.log.members, votes)


def _own_row(state: State) -> ServerDigests:
    comparison, wanted = state.comparison, 0
    if comparison.is_required and state.caught_up:
        wanted = state.catch_up_goal + 1
    if state.outvoted and comparison.repaired_at:
        wanted = comparison.repaired_at + 1
    digests = tuple(comparison.own.values())[-DIGESTS_MAX:]
    return ServerDigests(
        state.id, comparison.environment, digests, comparison.code, wanted, comparison.is_chosen
    )


def _outvoted_code(state: State) -> int:
    return state.comparison.code if state.outvoted else 0


def _digests_by_index(state: State) -> list[tuple[Index, dict[NodeId, Digest]]]:
    """Return the others' digests that match one of ours, from the last decided index on."""
    comparison = state.comparison
    found: dict[Index, dict[NodeId, Digest]] = {}
    for name, row in comparison.others.items():
        for digest in row.digests:
            ours = comparison.own.get(digest.index)
            if ours and ours.format == digest.format and digest.index >= comparison.decided:
                found.setdefault(digest.index, {})[name] = digest
    return sorted(found.items())


# States.


def _compare_states(state: State, index: Index, digests: dict[NodeId, Digest]) -> None:
    comparison = state.comparison
    if state.needs_state and not state.outvoted:
        return  # the state of our digests was discarded
    ours = comparison.own[index]
    states = {name: digest.state for name, digest in digests.items()}
    if not state.outvoted:
        states[state.id] = ours.state
    of_majority = _state_of_majority(state, states)
    candidates = _right_states(state, states, of_majority, ours.format)
    if not candidates:
        return
    comparison.decided = index
    if len(candidates) > 1:
        _tie(state, index, sorted(name for name in states if states[name] != ours.state))
    elif ours.state in candidates:
        _agree(state, index, sorted(name for name in states if states[name] != ours.state))
    elif not state.outvoted:
        _differ(state, index, sorted(name for name in states if states[name] in candidates))
    if of_majority:
        comparison.is_chosen = False


def _right_states(
    state: State, states: dict[NodeId, bytes], of_majority: bytes | None, encoding: int
) -> set[bytes]:
    """Return the right one of the jury's states; several in a tie; none if it is too early."""
    comparison, members = state.comparison, state.log.members
    if of_majority:
        return {of_majority}
    rows = comparison.others | {state.id: _own_row(state)}
    if chosen := {each for name, each in states.items() if rows[name].is_chosen}:
        return chosen
    for name, row in comparison.others.items():
        is_comparable = not row.digests or row.digests[-1].format == encoding
        if members.is_voter(name) and is_comparable and name not in states:
            return set()  # the missing digest may make a majority
    if comparison.is_tied or state.leader not in states:
        return set()  # a tie does not end because one side has gone
    trusted = [name for name in states if rows[name].code != comparison.outvoted_code]
    if not (comparison.outvoted_code and any(map(members.is_voter, trusted))):
        trusted = list(states)
    return {states[name] for name in trusted}


def _state_of_majority(state: State, states: dict[NodeId, bytes]) -> bytes | None:
    for candidate in states.values():
        votes = {name: each == candidate for name, each in states.items()}
        if majority.won(state.log.members, votes):
            return candidate
    return None


def _tie(state: State, index: Index, others: list[NodeId]) -> None:
    comparison = state.comparison
    if not (state.outvoted or comparison.is_tied):
        comparison.difference = Difference(*_suspects(state, index), tuple(others), outvoted=False)
        comparison.is_tied, comparison.is_chosen = True, False
        text = f"reports that {comparison.difference}. {END_A_TIE}"
        state.out.append(Report("state_tied", text))


def _suspects(state: State, index: Index) -> tuple[Index, Index]:
    """Return the first and the last entry that a difference at `index` puts in doubt."""
    return min(state.comparison.last_agreed + 1, index), max(index, state.applying)


def _agree(state: State, index: Index, others: list[NodeId]) -> None:
    """Record that our state is right at this index, and that those of `others` are not."""
    comparison = state.comparison
    comparison.agreed = index
    if 0 < state.catch_up_goal <= index:  # so the commands that we had missed are included
        comparison.is_required = False
    if state.outvoted or comparison.is_tied:
        _rejoin_jury(state, index)
        text = f"has the right state again, at entry {index}"
        state.out.append(Report("state_agrees", text, warning=False))
    if others:
        text = f"sees a wrong state at {', '.join(others)}"
        state.warn("peer_differs", f"{text} after entry {index}: see the log there")


def _rejoin_jury(state: State, index: Index) -> None:
    """Answer again. Forget our digests before this index, which must not outvote another server."""
    comparison = state.comparison
    if state.outvoted:
        state.needs_state = False
    state.outvoted = comparison.is_tied = False
    comparison.own = {at: digest for at, digest in comparison.own.items() if at >= index}


def _differ(state: State, index: Index, others: list[NodeId]) -> None:
    comparison = state.comparison
    comparison.difference = Difference(*_suspects(state, index), tuple(others))
    state.outvoted, comparison.is_tied, comparison.is_chosen = True, False, False
    comparison.is_backed_up = comparison.has_restarted = False
    text = (
        f"reports that {comparison.difference}. Its answers for these entries may have been wrong. "
        f"It answers nothing now, and repairs itself once it runs the leader's code. Look for a "
        f'command that was edited or is not deterministic, and see "Replicas differ" in the runbook'
    )
    state.out.append(Report("state_differs", text))


def _hand_over(state: State) -> None:
    """Transfer leadership to a voter of the jury, or ask for an operator if there is none."""
    comparison, timeout = state.comparison, state.config.election_timeout
    if state.transfer is not None or state.now < comparison.next_hand_over:
        return
    jury = {
        name: peer
        for name, peer in state.peers.items()
        if name in comparison.others and name in state.log.members.voters
        # We send no snapshot, so a server that needs one cannot become the leader.
        if peer.counts and (peer.is_outvoted is None or peer.match + 1 >= state.log.first)
    }
    heirs = [
        (peer.match, name)
        for name, peer in jury.items()
        if peer.is_outvoted is False and state.now - peer.contact < timeout
    ]
    if heirs:
        comparison.next_hand_over = state.now + HAND_OVER_TIMEOUTS * timeout
        state.transfer = Transfer(max(heirs)[1], NO_TAG, state.now + timeout, state.term)
    elif not jury:
        text = "finds no server with the right state, so none answers. Start one that has it"
        state.warn("state_lost", f"{text}. {CHOOSE_A_STATE}")


# Differences that leave the states equal are only logged.


def _compare_results(state: State, name: NodeId, theirs: Digest) -> None:
    """Warn if commands had other results on this peer, since the last index that both know.

    Each server adds up the checksums of its results, beginning at the snapshot from which it
    started. So two sums need not be equal, but their difference must stay the same.
    """
    comparison = state.comparison
    ours = comparison.own[theirs.index]
    starts, gap = (ours.start, theirs.start), ours.results - theirs.results
    known_starts, index, known_gap = comparison.results.get(name, (None, 0, 0))
    if known_starts != starts:
        index, known_gap = ours.start, 0 if ours.start == theirs.start else gap
    if theirs.index < index:
        return
    comparison.results[name] = starts, theirs.index, gap
    if gap != known_gap and ours.state == theirs.state:
        state.warn(
            "results_differ",
            f"and {name} have equal states, but different results for one of the entries "
            f"{index + 1} to {theirs.index}: look for a command that is not deterministic",
        )


def _compare_environments(state: State) -> None:
    """Warn once for each peer whose interpreter could give a command another result."""
    comparison = state.comparison
    ours = comparison.environment.splitlines()
    for name, row in comparison.others.items():
        theirs = row.environment.splitlines()
        if ours and theirs and comparison.environments.get(name) != row.environment:
            comparison.environments[name] = row.environment
            if ours != theirs:
                here = "; ".join(line for line in ours if line not in theirs)
                there = "; ".join(line for line in theirs if line not in ours)
                text = (
                    f"and {name} differ in settings that can change the result of a command. "
                    f"Here: {here}. There: {there}. Make them equal, unless no command uses them"
                )
                state.out.append(Report("environment_differs", text))
