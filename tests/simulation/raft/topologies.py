"""Enumerates network topologies of a few servers, and computes which servers can be elected.

A topology says who can reach whom. Two of them are the same case if renaming servers makes one of
the other, and so are two situations in one of them (who led when the links broke, who had the
newest entry then) if a renaming that leaves the links as they are makes one of the other. One of
each is enough to try.

**What Raft can do.** A candidate needs answers from a majority, so only a server with links both
ways to a majority, itself included, can be elected, and with CheckQuorum only such a server stays
leader. Voters refuse a candidate whose log is older than theirs (§5.4.1), so among those linked to
it a majority must have nothing newer than it has. If there is no such server, no leader can be
elected until the links change, whatever the timeouts: a voter may not vote for a log that lacks
what may have been committed, and no server hands its log to one that does not lead. `electable`
decides it. That an electable server is elected, and stays leader, is what PreVote, CheckQuorum and
stickiness are for.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import combinations, permutations
from typing import TypeAlias

from attrs import field, frozen

Arc: TypeAlias = tuple[int, int]
"""A directed link from the first server to the second. Servers are numbered from 0."""

LETTERS = "abcde"


@frozen
class Topology:
    """Which of `size` servers can reach which."""

    size: int
    arcs: frozenset[Arc]
    name: str = field(default="", eq=False)

    def __str__(self) -> str:
        words = []
        for source, target in combinations(range(self.size), 2):
            there, back = (source, target) in self.arcs, (target, source) in self.arcs
            if there and back:
                words.append(LETTERS[source] + LETTERS[target])
            elif there:
                words.append(f"{LETTERS[source]}>{LETTERS[target]}")
            elif back:
                words.append(f"{LETTERS[target]}>{LETTERS[source]}")
        return " ".join(words) or "none"

    @property
    def majority(self) -> int:
        """The size of a majority."""
        return self.size // 2 + 1

    def circle(self, server: int) -> tuple[int, ...]:
        """The server and all that it has links to both ways."""
        return tuple(
            other
            for other in range(self.size)
            if other == server or {(server, other), (other, server)} <= self.arcs
        )

    @property
    def connected(self) -> tuple[int, ...]:
        """The servers with links both ways to a majority."""
        servers = range(self.size)
        return tuple(server for server in servers if len(self.circle(server)) >= self.majority)

    def renamed(self, order: tuple[int, ...]) -> Topology:
        """The same links between servers with other numbers."""
        return Topology(
            self.size, frozenset((order[source], order[target]) for source, target in self.arcs)
        )

    def symmetries(self) -> Iterator[tuple[int, ...]]:
        """The renamings that leave the links as they are."""
        for order in permutations(range(self.size)):
            if self.renamed(order) == self:
                yield order


@frozen
class Situation:
    """The leader and the state of the logs when the links broke."""

    topology: Topology
    leader: int
    fresh: frozenset[int]
    """The servers with the newest committed entry: all, or a majority that includes the leader."""

    def __str__(self) -> str:
        lacking = "".join(
            LETTERS[server] for server in range(self.topology.size) if server not in self.fresh
        )
        return f"{LETTERS[self.leader]} led" + (f", {lacking} behind" if lacking else "")

    def log(self, server: int) -> int:
        """Rank the server's log (0, 1 or 2) at the time when the old leader steps down.

        A leader that lost its majority goes on for an election timeout, and what clients give it
        in that time still reaches the servers that it reaches; one that is behind must be able to
        say so first.
        """
        there = (self.leader, server) in self.topology.arcs
        back = (server, self.leader) in self.topology.arcs
        if server == self.leader or (there and (back or server in self.fresh)):
            return 2
        return int(server in self.fresh)

    @property
    def electable(self) -> tuple[int, ...]:
        """The servers that can win an election, given their links and their neighbours' logs."""
        return tuple(
            server
            for server in range(self.topology.size)
            if sum(self.log(other) <= self.log(server) for other in self.topology.circle(server))
            >= self.topology.majority
        )


def situations(topology: Topology) -> Iterator[Situation]:
    """Enumerate leaders and up-to-date majorities, up to symmetry."""
    servers = range(topology.size)
    symmetries = list(topology.symmetries())
    seen: set[tuple[int, frozenset[int]]] = set()
    for leader in servers:
        some = [set(rest) for rest in combinations(servers, topology.majority)]
        for fresh in [frozenset(servers), *(frozenset(group) for group in some if leader in group)]:
            if (leader, fresh) not in seen:
                for order in symmetries:
                    seen.add((order[leader], frozenset(order[server] for server in fresh)))
                yield Situation(topology, leader, fresh)


def two_way(size: int) -> list[Topology]:
    """Enumerate the topologies with two-way links, up to symmetry."""
    return _kinds(size, [((a, b), (b, a)) for a, b in combinations(range(size), 2)])


def any_way(size: int) -> list[Topology]:
    """Enumerate all topologies, including one-way links, up to symmetry."""
    return _kinds(size, [(arc,) for arc in permutations(range(size), 2)])


def _kinds(size: int, links: list[tuple[Arc, ...]]) -> list[Topology]:
    seen: set[Topology] = set()
    found: list[Topology] = []
    names = {
        image: topology.name
        for topology in named(size)
        for image in map(topology.renamed, permutations(range(size)))
    }
    for count in range(len(links), -1, -1):
        for some in combinations(links, count):
            topology = Topology(size, frozenset(arc for link in some for arc in link))
            if topology not in seen:
                seen.update(map(topology.renamed, permutations(range(size))))
                found.append(Topology(size, topology.arcs, names.get(topology, "")))
    return found


def links(size: int, words: str, *, name: str = "") -> Topology:
    """A topology from its description: `ab` is a link both ways, `a>b` one way."""
    arcs: set[Arc] = set()
    for word in words.split():
        source, target = LETTERS.index(word[0]), LETTERS.index(word[-1])
        arcs.add((source, target))
        if ">" not in word:
            arcs.add((target, source))
    return Topology(size, frozenset(arcs), name)


def named(size: int) -> Iterator[Topology]:
    """Topologies with a name in the literature, or in accounts of outages."""
    servers = range(size)
    pairs = list(combinations(servers, 2))

    def both(name: str, wanted: Iterable[Arc]) -> Topology:
        return Topology(size, frozenset({arc for a, b in wanted for arc in ((a, b), (b, a))}), name)

    if size < 3:
        return
    yield both("whole", pairs)
    yield both("one link cut", pairs[1:])
    yield both("chain", [(server, server + 1) for server in servers[:-1]])
    if size > 3:
        yield both("star", [(0, server) for server in servers[1:]])
        yield both("ring", [(server, (server + 1) % size) for server in servers])
    if size == 5:
        yield both("bridge", [(0, 1), (0, 2), (1, 2), (2, 3), (2, 4), (3, 4)])
        yield both("split", [(0, 1), (0, 2), (1, 2), (3, 4)])
        yield both("one cut off", combinations(servers[1:], 2))
        yield both("star of four", [(0, 1), (0, 2), (0, 3)])
        yield both("chain of four", [(0, 1), (0, 2), (1, 3)])
        yield both("chain of three, a pair", [(0, 1), (0, 2), (3, 4)])
        yield both("chain of three", [(0, 1), (0, 2)])


def one_way_family(size: int) -> list[Topology]:
    """Known topologies with one-way links, for sizes that are too large to enumerate."""
    every = set(permutations(range(size), 2))

    def family() -> Iterator[tuple[str, set[Arc]]]:
        yield "one direction cut", every - {(0, 1)}
        yield "one is deaf", {arc for arc in every if arc[1] != 0}
        yield "one is mute", {arc for arc in every if arc[0] != 0}
        yield "two are deaf to the rest", {arc for arc in every if arc[1] > 1 or arc[0] <= 1}
        yield "two are mute to the rest", {arc for arc in every if arc[0] > 1 or arc[1] <= 1}
        yield "one-way ring", {(server, (server + 1) % size) for server in range(size)}
        yield "downhill", {(source, target) for source, target in every if source < target}
        hub = {arc for arc in every if 0 in arc}
        yield "star in a one-way ring", hub | {(k, k % (size - 1) + 1) for k in range(1, size)}
        yield "star with a deaf point", hub - {(0, 1)}

    return [Topology(size, frozenset(arcs), name) for name, arcs in family()] + (
        [links(5, "a>b bc cd", name="leader speaks to one voter")] if size == 5 else []
    )
