"""Compares the states of the replicas, so that none differs silently.

Raft gives all servers the same commands. Their states still differ if a command is not
deterministic, or if something else changes the state. So each driver reports digests of its state
(`quorum.trio.digest_taker`). The leader sends all digests that it knows, when there are new ones
and once in each election timeout. Each follower answers with its own. The log is not involved.

Each server judges itself, at each index for which others have a digest too:

- If a majority of the voters has the same state as this server, this server is right, even if it
  differed earlier.
- If a majority agrees on another state, this server is *outvoted*. It refuses commands and
  linearizable reads (see `outvoted`), and hands over its leadership. It still votes and stores
  entries, so the cluster tolerates as many failures as before.
- If the states differ and none has a majority, this server logs that and goes on, because nothing
  shows which state is right. So a difference never stops a majority.

A server that has started with other code may differ from its first entry on. So it is not ready
before it has agreed with a majority once, and a rollout stops at the first server that differs.

A restart makes an outvoted server forget the finding, but may not repair its state. So the other
servers remember the finding. Until the next comparison the leader refuses that server's reads and
commands, and reminds it of the finding, so that it is not ready.
"""

from __future__ import annotations

from typing import Final

from quorum.core import majority
from quorum.core.effects import Report
from quorum.core.events import Digested
from quorum.core.messages import DIGESTS_MAX, Digest, Digests, Index, NodeId, ServerDigests
from quorum.core.state import Difference, State, Transfer

OWN_DIGESTS_MAX: Final = 1024
"""The number of its own digests that a server keeps, because the digests of other servers for the
same indexes may arrive much later."""

PATIENCE_TIMEOUTS: Final = 4
"""Election timeouts to wait for a missing digest that could decide between two states."""

HAND_OVER_TIMEOUTS: Final = 10
"""Election timeouts between two attempts to hand over, because each interrupts the writes."""

NO_TAG: Final = 0
"""The tag of a transfer that no caller has requested."""


def on_digested(state: State, event: Digested) -> None:
    """Keep a digest of our own state. A second one for an index replaces the first."""
    own = state.comparison.own
    own[event.digest.index] = event.digest, state.now
    state.comparison.environment = event.environment
    state.comparison.next_exchange = state.now
    if len(own) > OWN_DIGESTS_MAX:
        del own[next(iter(own))]


def exchange_if_due(state: State) -> None:
    """On the leader: send all known digests to the followers, who answer with theirs."""
    comparison = state.comparison
    if not comparison.own or state.now < comparison.next_exchange:
        return
    comparison.next_exchange = state.now + state.config.election_timeout
    comparison.others = {n: row for n, row in comparison.others.items() if n in state.peers}
    rows = (_own_row(state), *comparison.others.values())
    for name in state.peers:
        state.send(name, Digests(state.term, rows, is_outvoted(state, name)))
    if state.outvoted:
        _hand_over(state)


def remind_outvoted(state: State) -> None:
    """On the leader: remind the outvoted followers, before entries could make them ready."""
    for name in state.comparison.outvoted_peers:
        if is_outvoted(state, name):
            state.send(name, Digests(state.term, (), outvoted=True))


def on_digests(state: State, sender: NodeId, message: Digests) -> None:
    """Note the digests of a follower, or all that the leader knows, and compare ours with them."""
    comparison = state.comparison
    if message.outvoted or sender == state.leader:  # a reminder may be a leader's first message
        comparison.was_outvoted = message.outvoted
    if not message.rows:
        return
    rows = {row.server: row for row in message.rows if row.server != state.id}
    if sender == state.leader:
        comparison.others = rows
        state.send(sender, Digests(state.term, (_own_row(state),)))
    elif sender in state.peers and sender in rows:
        if comparison.others.get(sender) != rows[sender]:
            comparison.others[sender], comparison.next_exchange = rows[sender], state.now
    else:
        return
    _compare_environments(state)
    if comparison.is_required and _is_incomparable(state):
        comparison.is_required = False
    for index, digests in _digests_by_index(state):
        _compare_states(state, index, digests)
        for name, digest in digests.items():
            _compare_results(state, name, digest)


def is_outvoted(state: State, name: NodeId) -> bool:
    """On the leader: return whether a follower was outvoted, and can still be compared.

    A follower whose digests now have another format could never clear itself, so it is not held to
    the finding.
    """
    comparison, peer = state.comparison, state.peers.get(name)
    if peer is None or comparison.outvoted_peers.get(name) != peer.server_id:
        return False
    row, (ours, _) = comparison.others.get(name), next(reversed(comparison.own.values()))
    return row is None or not row.digests or row.digests[-1].format == ours.format


def _is_incomparable(state: State) -> bool:
    """Return whether too many voters encode their states in another way than we do."""
    comparison = state.comparison
    if not comparison.own:
        return False
    ours, _ = next(reversed(comparison.own.values()))
    rows = comparison.others.items()
    votes = {name: row.digests[-1].format == ours.format for name, row in rows if row.digests}
    return majority.lost(state.log.members, votes)


def _own_row(state: State) -> ServerDigests:
    newest = list(state.comparison.own.values())[-DIGESTS_MAX:]
    digests = tuple(digest for digest, _ in newest)
    return ServerDigests(state.id, state.comparison.environment, digests)


def _digests_by_index(state: State) -> list[tuple[Index, dict[NodeId, Digest]]]:
    """Return the others' digests that match one of ours, from the last decided index on."""
    comparison = state.comparison
    found: dict[Index, dict[NodeId, Digest]] = {}
    for name, row in comparison.others.items():
        for digest in row.digests:
            ours, _ = comparison.own.get(digest.index, (None, 0.0))
            if ours and ours.format == digest.format and digest.index >= comparison.decided:
                found.setdefault(digest.index, {})[name] = digest
    return sorted(found.items())


# States.


def _compare_states(state: State, index: Index, digests: dict[NodeId, Digest]) -> None:
    comparison, members = state.comparison, state.log.members
    ours, taken = comparison.own[index]
    states = {name: digest.state for name, digest in digests.items()} | {state.id: ours.state}
    others = tuple(sorted(name for name in digests if states[name] != ours.state))
    for candidate in states.values():
        votes = {name: each == candidate for name, each in states.items()}
        if majority.won(members, votes):
            comparison.decided = index
            if candidate == ours.state:
                comparison.minority = comparison.minority.difference(digests).union(others)
                _agree(state, index, others)
                _note_outvoted(state, {name: not votes[name] for name in digests})
            else:
                _differ(state, index, tuple(name for name in others if votes[name]), outvoted=True)
            return
    is_overdue = state.now >= taken + PATIENCE_TIMEOUTS * state.config.election_timeout
    # No state has a majority among these digests, but a missing digest could still give ours one.
    # So wait for all voters. When they are overdue, report the difference, unless we differ only
    # from servers that are already known to be wrong.
    is_news = not comparison.minority.issuperset(others)
    is_complete = states.keys() >= {*members.voters, *members.outgoing}
    if others and (is_complete or (is_overdue and is_news)):
        _differ(state, index, others, outvoted=False)


def _agree(state: State, index: Index, others: tuple[NodeId, ...]) -> None:
    """Record that a majority has our state at this index, and that `others` do not."""
    comparison = state.comparison
    comparison.agreed = index
    if 0 < state.catch_up_goal <= index:  # so the commands that we had missed are included
        comparison.is_required = False
    if comparison.difference is not None and index >= comparison.difference.last:
        comparison.difference, state.outvoted = None, False
        text = f"has the state of the majority again, at entry {index}"
        state.out.append(Report("state_agrees", text, warning=False))
    if others:
        text = f"sees that {', '.join(others)} and the majority have different states"
        state.warn("peer_differs", f"{text} at entry {index}: see the log there")


def _note_outvoted(state: State, verdicts: dict[NodeId, bool]) -> None:
    """Remember which of the voters that were compared differ from the majority."""
    known = state.comparison.outvoted_peers
    state.comparison.outvoted_peers = {
        name: disk
        for name, disk in state.log.members.server_ids
        if verdicts.get(name, known.get(name) == disk)
    }


def _differ(state: State, index: Index, others: tuple[NodeId, ...], *, outvoted: bool) -> None:
    """Report a difference when it is found, and again if a majority then outvotes us."""
    comparison = state.comparison
    if state.outvoted or (comparison.difference is not None and not outvoted):
        return
    difference = Difference(min(comparison.agreed + 1, index), index, others, outvoted)
    comparison.difference, state.outvoted = difference, outvoted
    effect = (
        "It refuses commands and linearizable reads"
        if outvoted
        else "No state has a majority, so all servers go on, and their answers may differ"
    )
    advice = (
        'Look for a command that is not deterministic, and see "Replicas differ" in the runbook'
    )
    state.out.append(Report("state_differs", f"reports that {difference}. {effect}. {advice}"))


def _hand_over(state: State) -> None:
    """Transfer leadership to a voter of the majority, if one of them answers."""
    comparison, timeout = state.comparison, state.config.election_timeout
    if state.transfer is not None or state.now < comparison.next_hand_over:
        return
    assert comparison.difference is not None
    heirs = [
        (peer.match, name)
        for name, peer in state.peers.items()
        if name in comparison.difference.others
        and name in state.log.members.voters
        and peer.counts
        and state.now - peer.contact < timeout
    ]
    if heirs:
        comparison.next_hand_over = state.now + HAND_OVER_TIMEOUTS * timeout
        state.transfer = Transfer(max(heirs)[1], NO_TAG, state.now + timeout, state.term)


# Differences that leave the states equal are only logged.


def _compare_results(state: State, name: NodeId, theirs: Digest) -> None:
    """Warn if commands had other results on this peer, since the last index that both know.

    Each server adds up the checksums of its results, beginning at the snapshot from which it
    started. So two sums need not be equal, but their difference must stay the same.
    """
    comparison = state.comparison
    ours, _ = comparison.own[theirs.index]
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
