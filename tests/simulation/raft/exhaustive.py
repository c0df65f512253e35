"""Every order of events of a small cluster, up to a depth: bounded exhaustive search of real cores.

Published model checking found the bugs of Python's Raft libraries with two or three nodes and 8 to
25 events. So this search tries every order of them: any message on its way arrives next, or twice;
any server times out, sends a heartbeat, takes a request, completes a write, or loses power and
starts again with what its disk has; and, if the budget says so, is asked to read, or to replace
the first server by the last. What is bounded is how often (`Budget`), so that the depth is
spent on histories that differ. Breadth first: what it finds, it finds by a shortest history.

Three things need no case of their own, because the search reaches the same states without them: a
message lost is one that never arrives; a server that is down is one to which nothing happens; and
by symmetry the first server to time out is the first by name.

A global state is a tuple of numbers: of the servers' local states (`local`), of the messages on
their way, of what is left of the budget, and of what history must not forget (`History`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, TypeAlias

from attrs import define, evolve, field, frozen

from quorum._core.messages import (
    AppendEntries,
    AppendReply,
    ConfirmReply,
    Entries,
    Message,
    NodeId,
    VoteReply,
)
from tests.simulation.raft.local import Local, LogEntry, Outcome, Post, Servers, digest
from tests.simulation.raft.world.invariants import Violation
from tests.simulation.raft.world.logs import is_quorum
from tests.simulation.raft.world.twins import twin_of


@frozen
class Budget:
    """Limits on the number of events of each kind in one history."""

    timeouts: int = 2
    """For each server."""
    requests: int = 1
    heartbeats: int = 1
    crashes: int = 1
    repeats: int = 1
    """Messages that arrive a second time."""
    instant_disks: bool = False
    """Writes complete at once, which halves the events that a history needs."""
    reads: int = 0
    """Linearizable reads, at any server that considers itself leader."""
    follower_reads: bool = False
    """Followers are asked to read too."""
    changes: int = 0
    """Membership changes. The last server starts outside the cluster and replaces the first."""
    transfers: int = 0
    """Transfers of leadership, to the second server."""
    protected: bool = False
    """PreVote and CheckQuorum are on; a leader's timeout is the silence of its majority."""
    thrifty: bool = False
    """Leaders send all rounds but heartbeats to a bare majority."""
    established: bool = False
    """Like `protected`, and the history begins with the first server as leader."""
    twin: bool = False
    """The first server leads, and a process with an empty disk shares the last server's name."""
    replaced: bool = False
    """Like `twin`, and that process has replaced the last server, which has not heard of it."""


@frozen
class History:
    """The global history for the invariants: each term's leader and all committed entries."""

    leaders: tuple[tuple[int, NodeId], ...] = ()
    committed: tuple[tuple[LogEntry, int], ...] = ()
    """Each entry with the term in which it was committed."""
    floors: tuple[tuple[int, int], ...] = ()
    """The commit index at the start of each read, by tag."""


REPLACEMENT_HEARTBEATS = 4
"""Rounds in which a leader notices a new disk, sends it the log, and gives it the vote."""

_CALM = ("receives", "completes a write")
"""The moves that are possible without timeouts and requests."""

World: TypeAlias = tuple[tuple[Local, ...], tuple[int, ...], tuple[int, ...], int]
"""Servers, messages on their way, what is left of the budget, and the history."""

Path: TypeAlias = tuple[Any, ...]
"""How a state was reached: the last move, and the path before it."""

Move: TypeAlias = tuple[str, int, int]
"""The kind of event, its server and its message. A read has its negated tag instead."""


@define
class Search:
    """The result of a search, and its tables."""

    nodes: int = 3
    budget: Budget = field(factory=Budget)
    states: int = 1
    transitions: int = 0
    accepted_offers: int = 0
    """The transitions in which a follower committed an entry before any other server."""
    depth: int = 0
    """Every history of this many events was tried."""
    complete: bool = False
    """There is no longer history within the budget."""
    violation: Violation | None = None
    history: list[str] = field(factory=list)
    """The shortest history with a violation."""
    _names: tuple[NodeId, ...] = ()
    _servers: Servers = field(factory=lambda: Servers(()))
    _posts: list[Post] = field(factory=list)
    _post_numbers: dict[Any, int] = field(factory=dict)
    _histories: list[History] = field(factory=lambda: [History()])
    _history_numbers: dict[History, int] = field(factory=lambda: {History(): 0})
    _outcomes: dict[tuple[int, str, int], tuple[Outcome, tuple[int, ...]]] = field(factory=dict)
    _matching: set[tuple[int, int]] = field(factory=set)

    @property
    def local_states(self) -> int:
        """The number of distinct states of single servers."""
        return len(self._servers)

    def run(self, depth: int, enough: Callable[[], bool] = lambda: False) -> None:
        """Search all histories of up to `depth` events, until `enough` says so."""
        budget = self.budget
        self._names = tuple("abcdefg"[: self.nodes])
        initial_voters = self._names[:-1] if budget.changes else self._names
        shared_name = self._names[-1] if budget.twin or budget.replaced else None
        if shared_name:
            self._names += (twin_of(shared_name),)
        self._servers = Servers(
            initial_voters,
            protected=budget.protected or budget.established,
            rounds=bool(budget.reads),
            thrifty=budget.thrifty,
            shared_name=shared_name,
        )
        left = (budget.timeouts,) * len(self._names)
        left += (
            budget.requests,
            budget.heartbeats,
            budget.crashes,
            budget.repeats,
            budget.reads,
            budget.changes,
        )
        left += (budget.transfers,)
        start: World = (tuple(map(self._servers.boot, self._names)), (), left, 0)
        if budget.established or shared_name:
            start = self._settled(start, ("times out", 0, -1), cut_off=self._names[self.nodes :])
        for _ in range(REPLACEMENT_HEARTBEATS if budget.replaced else 0):
            start = self._settled(start, ("sends heartbeats", 0, -1), cut_off=self._names[-2:-1])
        members = start[0][0].state.log.members
        assert not budget.replaced or (shared_name, self._names[-1]) in members.server_ids
        visited = {self._key(start)}
        frontier: list[tuple[World, Path]] = [(start, ())]
        while frontier and self.depth < depth:
            reached: list[tuple[World, Path]] = []
            for world, path in frontier:
                if enough():
                    self.states = len(visited)
                    return
                for move in self._moves(world):
                    try:
                        successor = self._apply_move(world, move)
                    except Exception as error:  # noqa: BLE001 - whatever a core raises is a find
                        self._record_violation(error, (move, path))
                        self.states = len(visited)
                        return
                    if successor is None:
                        continue
                    self.transitions += 1
                    key = self._key(successor)
                    if key not in visited:
                        visited.add(key)
                        reached.append((successor, (move, path)))
            frontier = reached
            if frontier:
                self.depth += 1
        self.states = len(visited)
        self.complete = not frontier

    def _settled(self, start: World, move: Move | None, cut_off: tuple[str, ...]) -> World:
        """The state after a move, once all messages have arrived, except those for `cut_off`."""
        world = start
        while move is not None:
            world = self._apply_move(world, move) or (
                world[0],
                _without(world[1], move[2]),
                *world[2:],
            )
            arrivals = (option for option in self._moves(world) if option[0] in _CALM)
            move = next((due for due in arrivals if self._names[due[1]] not in cut_off), None)
        return world[0], (), start[2], world[3]

    @staticmethod
    def _key(world: World) -> tuple[int, ...]:
        servers, in_flight, left, history = world
        return (*[server.number for server in servers], history, *left, *in_flight)

    def _moves(self, world: World) -> Iterator[Move]:
        servers, in_flight, left, _ = world
        processes = len(servers)
        requests, heartbeats, crashes, repeats, reads, changes, transfers = left[processes:]
        places = {name: place for place, name in enumerate(self._names)}
        for post in dict.fromkeys(in_flight):
            place = places[self._posts[post][1]]
            yield "receives", place, post
            if repeats:
                yield "receives, not for the last time,", place, post
        initial_voters = self._servers.members.voters
        spent = sum(left[:processes]) < processes * self.budget.timeouts
        first = not spent and initial_voters == self._names and not self.budget.established
        for place, server in enumerate(servers):
            if server.disk.queue:
                yield "completes a write", place, -1
            if reads and (server.leads or (self.budget.follower_reads and server.state.leader)):
                yield "is asked to read", place, -1 - reads
            if server.leads:
                if requests:
                    yield "takes a request", place, -1
                if heartbeats:
                    yield "sends heartbeats", place, -1
                if changes:
                    yield "changes the members", place, -1
                if server.state.transfer is not None:
                    yield "gives up its transfer", place, -1
                elif transfers and place != 1:
                    yield "is to hand over", place, -1
            protected = self.budget.protected or self.budget.established
            may_expire = protected if server.leads else True
            if may_expire and left[place] and not (first and place):
                yield "times out", place, -1
            if crashes:
                yield "loses power and restarts", place, -1

    def _apply_move(self, world: World, move: Move) -> World | None:
        """The state after a move; None when it differs from this one by a lost message only."""
        servers, in_flight, left, history = world
        what, place, post = move
        before = servers[place]
        outcome, sends = self._outcome(before, what, post)
        after = outcome.after
        if post >= 0:
            if after is before and not sends:
                return None
            if what == "receives":
                in_flight = _without(in_flight, post)
        if after is not before:
            servers = (*servers[:place], after, *servers[place + 1 :])
            if after.disk.term > before.disk.term:
                in_flight = tuple(
                    number
                    for number in in_flight
                    if not self._is_obsolete(self._posts[number], after)
                )
        if sends:
            in_flight = tuple(sorted(in_flight + sends))
        if what == "is asked to read":
            asked = self._histories[history]
            floor = (-post, len(asked.committed))
            history = self._remember(evolve(asked, floors=(*asked.floors, floor)))
        history = self._check(servers, before, outcome, history)
        return servers, in_flight, self._spend_budget(left, what, place), history

    def _spend_budget(self, left: tuple[int, ...], what: str, place: int) -> tuple[int, ...]:
        processes = len(self._names)
        match what:
            case "times out":
                spent = place
            case "takes a request":
                spent = processes
            case "sends heartbeats":
                spent = processes + 1
            case "loses power and restarts":
                spent = processes + 2
            case "receives, not for the last time,":
                spent = processes + 3
            case "is asked to read":
                spent = processes + 4
            case "changes the members":
                spent = processes + 5
            case "is to hand over":
                spent = processes + 6
            case _:
                return left
        return (*left[:spent], left[spent] - 1, *left[spent + 1 :])

    @staticmethod
    def _is_obsolete(post: Post, receiver: Local) -> bool:
        """Return whether a message is an answer that its receiver will ignore for ever."""
        message = post[2]
        return (
            post[1] == receiver.name
            and isinstance(message, AppendReply | ConfirmReply | VoteReply)
            and message.term < receiver.disk.term
        )

    def _outcome(self, before: Local, what: str, post: int) -> tuple[Outcome, tuple[int, ...]]:
        key = (before.number, "receives" if post >= 0 else what, post)
        known = self._outcomes.get(key)
        if known is None:
            outcome = self._compute(before, what, post)
            while self.budget.instant_disks and outcome.after.disk.queue:
                done = self._servers.synced(outcome.after)
                elected = outcome.elected or done.elected
                answers = outcome.answers + done.answers
                outcome = Outcome(done.after, outcome.sends + done.sends, elected, answers)
            sends = tuple(map(self._number, outcome.sends))
            known = self._outcomes[key] = outcome, sends
        return known

    def _compute(self, before: Local, what: str, post: int) -> Outcome:
        servers = self._servers
        match what:
            case "completes a write":
                return servers.synced(before)
            case "times out":
                return servers.timeout(before)
            case "sends heartbeats":
                return servers.heartbeat(before)
            case "takes a request":
                return servers.request(before)
            case "is asked to read":
                return servers.read(before, -post)
            case "changes the members":
                return servers.change(before, self._names[1:])
            case "is to hand over":
                return servers.transfer(before, self._names[1])
            case "gives up its transfer":
                return servers.abort_transfer(before)
            case "loses power and restarts":
                again = servers.restart(before.name, before.disk)
                return Outcome(again, (), elected=False)
            case _:
                return servers.receive(before, self._posts[post])

    def _number(self, post: Post) -> int:
        key = digest(post)
        number = self._post_numbers.setdefault(key, len(self._posts))
        if number == len(self._posts):
            self._posts.append(post)
        return number

    # Invariants across servers

    def _check(
        self, servers: tuple[Local, ...], before: Local, outcome: Outcome, number: int
    ) -> int:
        after = outcome.after
        for tag, index in outcome.answers:
            floor = dict(self._histories[number].floors).get(tag, 0)  # none: a transfer is over
            if index < floor:
                raise Violation("Read linearizability", f"{after.name} read {index} after {floor}")
        for _, _, message, _ in outcome.sends:
            if isinstance(message, AppendReply) and message.match:
                _check_acknowledged(servers, after, message.term, message.match)
        if after is before:
            return number
        if after.log != before.log:
            for other in servers:
                pair = (after.number, other.number)
                if other is not after and pair not in self._matching:
                    _check_matching(after, other)
                    self._matching.add(pair)
        if after.match and after.match != before.match:
            _check_match(servers, after)
        has_progressed = outcome.elected or after.state.commit > before.state.commit
        if not has_progressed:
            return number
        history = self._histories[number]
        if outcome.elected:
            history = _elect(history, after)
        if after.state.commit > before.state.commit:
            force = before if before.leads else after  # a leader may step down as it commits
            self.accepted_offers += not force.leads and after.state.commit > len(history.committed)
            history = _commit(history, servers, force, after)
        return self._remember(history)

    def _remember(self, history: History) -> int:
        """The number of a history."""
        fresh = self._history_numbers.setdefault(history, len(self._histories))
        if fresh == len(self._histories):
            self._histories.append(history)
        return fresh

    def _record_violation(self, error: Exception, path: Path) -> None:
        self.violation = (
            error if isinstance(error, Violation) else Violation("No exception", repr(error))
        )
        while path:
            (what, place, post), path = path
            about = ""
            if post >= 0:
                about = f" {_describe_message(self._posts[post][2])} from {self._posts[post][0]}"
            self.history.append(f"{self._names[place]} {what}{about}")
        self.history.reverse()


def _without(in_flight: tuple[int, ...], post: int) -> tuple[int, ...]:
    place = in_flight.index(post)
    return in_flight[:place] + in_flight[place + 1 :]


def _check_acknowledged(servers: tuple[Local, ...], name: Local, term: int, match: int) -> None:
    """Check that acknowledged entries match the leader's log."""
    for leader in servers:
        leads = leader.leads and leader.state.term == term
        if leads and name.durable[:match] != leader.log[:match]:
            raise Violation("Acknowledgement", f"{name.name} acknowledged {match}, has not")


def _check_matching(left: Local, right: Local) -> None:
    """Same index and term: same entry, and the same before it (§5.3)."""
    for index in range(min(len(left.log), len(right.log)), 0, -1):
        if left.log[index - 1][0] == right.log[index - 1][0]:
            if left.log[:index] != right.log[:index]:
                raise Violation(
                    "Log Matching", f"{left.name} and {right.name} differ below {index}"
                )
            return


def _check_match(servers: tuple[Local, ...], leader: Local) -> None:
    """A leader knows of a follower only what is true and durable there."""
    matches = dict(leader.match)
    for peer in servers:
        match = matches.get(peer.name, 0)
        if peer.disk.term <= leader.state.term and peer.durable[:match] != leader.log[:match]:
            raise Violation("Match", f"{leader.name} believes {peer.name} has {match}")


def _elect(history: History, leader: Local) -> History:
    term = leader.state.term
    for led, name in history.leaders:
        if led == term:
            raise Violation("Election Safety", f"{name} and {leader.name} lead term {term}")
    for index, (entry, committed) in enumerate(history.committed, 1):
        if committed < term and leader.log[index - 1 : index] != (entry,):
            raise Violation("Leader Completeness", f"{leader.name} leads without entry {index}")
    return evolve(history, leaders=tuple(sorted((*history.leaders, (term, leader.name)))))


def _commit(history: History, servers: tuple[Local, ...], force: Local, server: Local) -> History:
    """Add a commit to the history; `force` has the role and members that decided it."""
    commit, term = server.state.commit, server.state.term
    known = len(history.committed)
    for index in range(min(commit, known)):
        if server.log[index] != history.committed[index][0]:
            raise Violation(
                "State Machine Safety", f"{server.name} committed another entry {index + 1}"
            )
    if commit <= known:
        return history
    if server.log[commit - 1][0] != term:
        raise Violation("Commit", f"{server.name} counted replicas of an older term's {commit}")
    # A follower that accepts an offer may have received a later configuration meanwhile.
    members = force.state.log.members if force.leads else server.state.log.members_at(known)
    holders = {
        holder.state.id
        for holder in servers
        if holder.durable[:commit] == server.log[:commit]
        and members.counts(holder.state.id, holder.disk.server_id)
    }
    if not is_quorum(members, holders):
        raise Violation("Commit", f"{server.name} committed {commit}, durable on {sorted(holders)}")
    added = tuple((entry, term) for entry in server.log[known:commit])
    return evolve(history, committed=history.committed + added)


def _describe_message(message: Message) -> str:
    """A message in a line."""
    if not isinstance(message, AppendEntries):
        return str(message)
    entries: Entries = message.entries
    run = f"{entries.first}..{entries.last} of terms {list(entries.terms)}" if entries else "none"
    return (
        f"AppendEntries(term={message.term}, after {message.previous_index} of term "
        f"{message.previous_term}, commit={message.commit}, entries {run})"
    )
