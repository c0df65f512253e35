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

If two servers lock different sets, neither set is ever agreed. Nothing is founded then, and the log
says what to do.

A nonce identifies the data directory of a server. It is drawn when the directory is empty. A server
that has lost its disk has forgotten its votes. With its old name and an empty log it could help to
elect a leader that lacks acknowledged writes. But it has a new nonce, hence another digest, and
Raft's connections start with the digest (`cluster_id`): the others refuse it.

A server that starts later, or has lost its disk, sees by gossip that the cluster has been founded,
and asks to join (`catalog.cluster.autopilot`). The leader admits it unless a voter has its name: it
adds the server to the configuration as a learner, and returns the digest. From then on the server
takes part in Raft, with an empty log, and gossip shows it with that digest. So a voter that gossip
shows alive without the digest has lost its disk, and can be removed.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from typing import Any, Self

from attrs import evolve, field, frozen

from catalog.cluster.metadata import KnownAgent
from catalog.cluster.operator import Admission
from catalog.errors import ProtocolError

FORMAT = 1


@frozen(order=True)
class InitialVoter:
    """A server with a certain data directory."""

    name: str
    nonce: str


def _sorted_voters(founders: Iterable[InitialVoter]) -> tuple[InitialVoter, ...]:
    return tuple(sorted(founders))


@frozen
class BootstrapState:
    """The progress of a server in the steps above, which it must not forget."""

    me: InitialVoter
    cluster: str
    voters: tuple[InitialVoter, ...] = field(default=(), converter=_sorted_voters)
    """The set that it has locked; empty: none yet."""
    agreed: bool = False
    """True if it takes part in Raft: all founders have locked the set, or it was admitted."""
    seeds: tuple[str, ...] = ()
    """The last known addresses of the others, to find them after a restart."""
    admission: Admission | None = None
    """The cluster that admitted it; `None` for a founder."""

    @property
    def size(self) -> int:
        """The number of servers that founded the cluster."""
        return len(self.voters) if self.admission is None else self.admission.size

    @property
    def digest(self) -> str:
        """Identifies the founders; empty: it has neither locked a set nor been admitted."""
        if self.admission is not None:
            return self.admission.digest
        if not self.voters:
            return ""
        pairs = [[founder.name, founder.nonce] for founder in self.voters]
        text = json.dumps([self.cluster, pairs], separators=(",", ":"))
        return hashlib.sha256(text.encode()).hexdigest()[:16]

    @property
    def cluster_id(self) -> str:
        """The name of the cluster in Raft's connections and files."""
        return f"{self.cluster}/{self.digest}"

    def to_bytes(self) -> bytes:
        """Encode it for the disk, as JSON that people can read."""
        fields: dict[str, Any] = {
            "format": FORMAT,
            "name": self.me.name,
            "nonce": self.me.nonce,
            "cluster": self.cluster,
            "founders": [[founder.name, founder.nonce] for founder in self.voters],
            "agreed": self.agreed,
            "seeds": list(self.seeds),
        }
        if self.admission is not None:
            fields["admission"] = [self.admission.digest, self.admission.size]
        return json.dumps(fields, indent=2).encode() + b"\n"

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        """Decode it; the inverse of `to_bytes`.

        Raises:
            ProtocolError: the data is damaged, or is something else.

        """
        try:
            fields: dict[str, Any] = json.loads(data)
            if fields["format"] != FORMAT:
                raise ValueError(f"format {fields['format']!r} is not known")  # noqa: TRY301
            return cls(
                InitialVoter(_text(fields["name"]), _text(fields["nonce"])),
                _text(fields["cluster"]),
                tuple(
                    InitialVoter(_text(name), _text(nonce)) for name, nonce in fields["founders"]
                ),
                fields["agreed"] is True,
                tuple(map(_text, fields["seeds"])),
                _admission(fields.get("admission")),
            )
        except (KeyError, TypeError, ValueError) as error:
            raise ProtocolError(
                f"not a record of how a cluster was founded: {error!r:.200}"
            ) from error


def _admission(value: object) -> Admission | None:
    match value:
        case None:
            return None
        case [str(digest), int(size)] if digest and size > 0:
            return Admission(digest, size)
        case _:
            raise ValueError(f"expected digest and size, not {value!r:.100}")


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"expected a text, not {value!r:.100}")
    return value


@frozen
class Pending:
    """The condition that a server waits for."""

    text: str
    problem: bool = False
    """True if an operator has to act."""
    servers: tuple[str, ...] = ()
    """The servers of an existing cluster, which can admit this one."""


def advance(
    state: BootstrapState, expect: int, known: Iterable[KnownAgent]
) -> tuple[BootstrapState, Pending | None]:
    """Take the steps that are possible; return the progress, and what to wait for (`None`: done).

    Args:
        state: the progress so far.
        expect: the number of servers that found the cluster, including this one; 0: this server
            only joins an existing cluster.
        known: all servers of its data centre in gossip, including itself, failed ones, and those
            that have left.

    """
    by_name = sorted(known, key=lambda one: one.name)
    if state.agreed:
        return state, None
    servers = [one for one in by_name if one.alive]
    if not state.voters:
        me = state.me.name
        founded = [one for one in by_name if one.metadata.agreed and one.name != me]
        if founded:
            return state, _join(me, founded)
        state, waits = _lock(state, expect, servers)
        if waits is not None:
            return state, waits
    return _agree(state, servers)


def _join(me: str, founded: list[KnownAgent]) -> Pending:
    """Return the servers to ask for admission. A cluster whose servers are down still exists."""
    names = ", ".join(one.name for one in founded)
    if len({one.metadata.digest for one in founded}) > 1:
        return Pending(
            f"{me} sees servers of two clusters ({names}) and joins neither: stop those that do "
            f"not belong here, and give each cluster its own name",
            problem=True,
        )
    servers = tuple(one.name for one in founded if one.alive)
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
    """Lock the set of founders (step 1)."""
    me = state.me.name
    names = ", ".join(one.name for one in servers)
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
    if len(servers) > expect:
        return state, Pending(
            f"{len(servers)} servers are here ({names}) where {expect} are expected; nothing is "
            f"founded: stop {len(servers) - expect} of them, or expect {len(servers)} on all",
            problem=True,
        )
    if len(servers) < expect:
        missing = expect - len(servers)
        return state, Pending(f"{me} waits for {missing} more servers; here are: {names}")
    founders = tuple(InitialVoter(one.name, one.metadata.nonce) for one in servers)
    return evolve(state, voters=founders), None


def _agree(
    state: BootstrapState, servers: list[KnownAgent]
) -> tuple[BootstrapState, Pending | None]:
    """Agree once all founders have published the same digest (steps 2 and 3)."""
    confirmed = {
        founder: one.metadata.agreed
        for one in servers
        if (founder := InitialVoter(one.name, one.metadata.nonce)) in state.voters
        and one.metadata.digest == state.digest
    } | {state.me: False}
    missing = ", ".join(one.name for one in state.voters if one not in confirmed)
    if not missing or any(confirmed.values()):
        return evolve(state, agreed=True), None
    return state, Pending(
        f"{state.me.name} waits until {missing} confirm that they found the cluster together; "
        f"if that never comes, the servers saw different sets: stop all, empty their directories, "
        f"start again"
    )
