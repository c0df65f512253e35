"""The initial servers bootstrap a cluster together, and later servers join it.

Raft starts with a configuration that all of its servers share. The paper does not say where it
comes from, and a mistake there is the worst of all: two sets of voters that each have a majority,
and both acknowledge writes.

So a server that is to bootstrap a cluster of N servers takes three steps. It saves each one before
it publishes it by gossip:

1. It waits until gossip shows exactly N servers of its data centre that expect N servers. Then it
   *locks* this set of names and nonces, and never locks another one.
2. It publishes a digest of the set, and waits until all members of the set have published the same
   one (or one of them has reached step 3).
3. All members have locked the set for good, so no other set with one of them can ever be agreed.
   The set is *agreed*, and Raft starts with it.

If two servers lock different sets, neither set is ever agreed. No cluster starts then, and the log
says what to do.

A sole founder (N is 1) needs no other server, so it could overlook that it has lost its disk, and
that its cluster lives on. It therefore listens for calls of that cluster before step 3. If gossip
shows one meanwhile, it gives up its set, on which nobody else depends, and joins.

A server that lacks a feature of another one is not counted in step 1, because it could not apply
the entries of that feature.

A nonce identifies the data directory of a server. It is drawn when the directory is empty. A server
that has lost its disk has forgotten its votes. With its old name and an empty log it could help to
elect a leader that lacks acknowledged writes. But it has a new nonce, hence another digest, and
Raft's connections start with the digest (`cluster_id`): the others refuse it.

A server that starts later, or has lost its disk, sees by gossip that the cluster exists, and asks
to join (`catalog.cluster.autopilot_task`). The leader admits it unless a voter has its name, or it
lacks a feature: it adds the server to the configuration as a learner, and returns the digest. From
then on the server takes part in Raft, with an empty log, and gossip shows it with that digest. So a
voter that gossip shows alive without the digest has lost its disk, and can be removed.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable

from attrs import evolve, field, frozen

from catalog.cluster.metadata import KnownAgent, lacks
from catalog.cluster.operator import Admission


@frozen(order=True)
class InitialVoter:
    """A server with a certain data directory."""

    name: str
    nonce: str


def _sorted_voters(voters: Iterable[InitialVoter]) -> tuple[InitialVoter, ...]:
    return tuple(sorted(voters))


@frozen
class BootstrapState:
    """The progress of a server in the steps above, which it must not forget."""

    me: InitialVoter
    cluster: str
    voters: tuple[InitialVoter, ...] = field(default=(), converter=_sorted_voters)
    """The set that it has locked; empty: none yet."""
    agreed: bool = False
    """True if it takes part in Raft: all have locked the set, or it was admitted."""
    seeds: tuple[str, ...] = ()
    """The last known addresses of the others, to find them after a restart."""
    admission: Admission | None = None
    """The cluster that admitted it; `None` for an initial voter."""

    @property
    def size(self) -> int:
        """The number of servers that bootstrapped the cluster."""
        return len(self.voters) if self.admission is None else self.admission.size

    @property
    def digest(self) -> str:
        """Identifies the initial voters; empty: it has neither locked a set nor been admitted."""
        if self.admission is not None:
            return self.admission.digest
        if not self.voters:
            return ""
        pairs = [[voter.name, voter.nonce] for voter in self.voters]
        text = json.dumps([self.cluster, pairs], separators=(",", ":"))
        return hashlib.sha256(text.encode()).hexdigest()[:16]

    @property
    def cluster_id(self) -> str:
        """The name of the cluster in Raft's connections and files."""
        return f"{self.cluster}/{self.digest}"


@frozen
class Pending:
    """The condition that a server waits for."""

    text: str
    problem: bool = False
    """True if an operator has to act."""
    servers: tuple[str, ...] = ()
    """The servers of an existing cluster, which can admit this one."""


def advance(
    state: BootstrapState, expect: int, known: Iterable[KnownAgent], *, expects_call: bool = False
) -> tuple[BootstrapState, Pending | None]:
    """Take the steps that are possible; return the progress, and what to wait for (`None`: done).

    Args:
        state: the progress so far.
        expect: the number of servers that bootstrap the cluster, including this one; 0: this server
            only joins an existing cluster.
        known: all servers of its data centre in gossip, including itself, failed ones, and those
            that have left.
        expects_call: a former cluster of this server calls it, or has not had the time to.

    """
    by_name = sorted(known, key=lambda one: one.name)
    if state.agreed:
        return state, None
    servers = [one for one in by_name if one.alive]
    me = state.me.name
    members = [one for one in by_name if one.metadata.agreed and one.name != me]
    if members and len(state.voters) <= 1:
        return evolve(state, voters=()), _join(me, members)
    if not state.voters:
        state, waits = _lock(state, expect, servers)
        if waits is not None:
            return state, waits
    if expects_call and len(state.voters) == 1:
        return state, Pending(
            f"{me} has no data, and starts a new cluster once no server of a former one calls it"
        )
    return _agree(state, servers)


def _join(me: str, members: list[KnownAgent]) -> Pending:
    """Return the servers to ask for admission. A cluster whose servers are down still exists."""
    names = ", ".join(one.name for one in members)
    if len({one.metadata.digest for one in members}) > 1:
        return Pending(
            f"{me} sees servers of two clusters ({names}) and joins neither: stop those that do "
            f"not belong here, and give each cluster its own name",
            problem=True,
        )
    servers = tuple(one.name for one in members if one.alive)
    if not servers:
        return Pending(
            f"{me} waits for the servers of this cluster ({names}): none of them is alive; start "
            f"them with their data",
            problem=True,
        )
    return Pending(f"{me} asks {', '.join(servers)} to admit it to their cluster", servers=servers)


def _lock(
    state: BootstrapState, expect: int, servers: list[KnownAgent]
) -> tuple[BootstrapState, Pending | None]:
    """Lock the set of initial voters (step 1)."""
    me = state.me.name
    unlike = [one for one in servers if one.name != me and one.metadata.expect not in (expect, 0)]
    if not expect:
        return state, Pending(
            f"{me} waits for a cluster to join: bootstrap_expect is 0, and no known server "
            "belongs to a cluster"
        )
    if unlike:
        return state, Pending(
            f"{me} expects {expect} servers, but {unlike[0].name} expects "
            f"{unlike[0].metadata.expect}: start all of them with the same bootstrap_expect",
            problem=True,
        )
    servers = [one for one in servers if one.metadata.expect]
    needed = {name: 1 for one in servers for name in one.metadata.features}
    lacking = {one.name: text for one in servers if (text := lacks(one.metadata.features, needed))}
    servers = [one for one in servers if one.name not in lacking]
    if me in lacking or (lacking and len(servers) < expect):
        name = me if me in lacking else min(lacking)
        return state, Pending(
            f"{name} lacks {lacking[name]}, which other servers have, so it is not counted for the "
            f"bootstrap: start all servers with the same features",
            problem=True,
        )
    names = ", ".join(one.name for one in servers)
    if len(servers) > expect:
        return state, Pending(
            f"{len(servers)} servers are here ({names}) where {expect} are expected; no cluster "
            f"starts: stop {len(servers) - expect} of them, or expect {len(servers)} on all",
            problem=True,
        )
    if len(servers) < expect:
        missing = expect - len(servers)
        return state, Pending(f"{me} waits for {missing} more servers; here are: {names}")
    voters = tuple(InitialVoter(one.name, one.metadata.nonce) for one in servers)
    return evolve(state, voters=voters), None


def _agree(
    state: BootstrapState, servers: list[KnownAgent]
) -> tuple[BootstrapState, Pending | None]:
    """Agree once all initial voters have published the same digest (steps 2 and 3)."""
    confirmed = {
        voter: one.metadata.agreed
        for one in servers
        if (voter := InitialVoter(one.name, one.metadata.nonce)) in state.voters
        and one.metadata.digest == state.digest
    } | {state.me: False}
    missing = ", ".join(one.name for one in state.voters if one not in confirmed)
    if not missing or any(confirmed.values()):
        return evolve(state, agreed=True), None
    return state, Pending(
        f"{state.me.name} waits until {missing} confirm that they start the cluster together; "
        f"if that never comes, the servers saw different sets: stop all, empty their directories, "
        f"start again"
    )
