"""An agent's seeds, stored as configured and resolved on every attempt."""

from __future__ import annotations

import logging
from collections.abc import Callable, Container, Iterable, Iterator, Sequence

import trio
from attrs import define, field

from quorumkit._event_log import log_event
from quorumkit._net.addresses import format_address
from quorumkit._tasks.outage import Outage
from rumor._core.events import SeedResolved
from rumor._core.messages import Address, Name, Peer
from rumor._errors import JoinFailed
from rumor._seeds import Seed, resolve, seed_checksum, seed_text
from rumor._trio.stream_transport import StreamTransport

log = logging.getLogger("rumor")


@define
class SeedList:
    """Seeds by checksum; at most `count_max` are kept, and the oldest are dropped."""

    count_max: int
    _seeds: dict[int, Seed] = field(factory=dict)
    _addresses: dict[int, list[Address]] = field(factory=dict)
    """The addresses that were found last."""
    _lookup_errors: dict[int, str] = field(factory=dict)
    """The last error of each seed that could not be resolved."""
    _outages: dict[int, Outage] = field(factory=dict)
    _resolving: dict[int, None] = field(factory=dict)
    _has_logged_alone: bool = False

    def add(self, seeds: Iterable[Seed]) -> tuple[int, ...]:
        """Keep these seeds, all of them until the next call; return their checksums."""
        checksums: dict[int, None] = {}
        for seed in seeds:
            checksum = seed_checksum(seed)
            while callable(seed) and self._seeds.get(checksum, seed) != seed:
                checksum += 1  # two functions have the same name
            self._seeds.pop(checksum, None)
            self._seeds[checksum] = seed
            checksums[checksum] = None
        while len(self._seeds) > max(self.count_max, len(checksums)):
            dropped = next(iter(self._seeds))
            del self._seeds[dropped]
            self._addresses.pop(dropped, None)
            self._lookup_errors.pop(dropped, None)
            self._outages.pop(dropped, None)
        return tuple(checksums)

    def addresses(self) -> Iterator[Address]:
        """Yield the addresses that were found last, for all seeds."""
        for found in self._addresses.values():
            yield from found

    def idle(self) -> tuple[int, ...]:
        """Return the seeds that are not being resolved."""
        return tuple(seed for seed in self._seeds if seed not in self._resolving)

    async def resolve(self, tag: int | None, checksum: int) -> SeedResolved:
        """Resolve a seed for the join `tag`; if that fails, return its last addresses."""
        if checksum not in self._seeds:  # later seeds have replaced it
            return SeedResolved(tag, checksum, ())
        self._resolving[checksum] = None
        try:
            found = await resolve(self._seeds[checksum])
        except OSError as error:
            found = self._addresses.get(checksum, [])
            self._lookup_errors[checksum] = str(error)
        else:
            self._lookup_errors.pop(checksum, None)
        finally:
            self._resolving.pop(checksum, None)
        self._log_lookup(checksum, is_retry=tag is None)
        self._addresses[checksum] = found
        contacts: tuple[tuple[Address, Name | None], ...] = tuple(
            (address, None) for address in found
        )
        return SeedResolved(tag, checksum, contacts)

    def _log_lookup(self, checksum: int, *, is_retry: bool) -> None:
        """Log a seed whose lookups keep failing, and its recovery. A join reports its own error."""
        if checksum not in self._seeds:
            return
        outage = self._outages.setdefault(checksum, Outage())
        seed = self._seed_text(checksum)
        if (problem := self._lookup_errors.get(checksum)) is None:
            if outage.ended():
                text = "the seed %(seed)s is resolved again"
                log_event(log, logging.WARNING, "seed_resolved", text, seed=seed)
        elif is_retry and outage.failed(problem, trio.current_time()):
            text = "the seed %(seed)s cannot be resolved: %(error)s"
            log_event(log, logging.WARNING, "seed_not_resolved", text, seed=seed, error=problem)

    def report_failed_join(
        self, me: Peer, checksums: Sequence[int], streams: StreamTransport
    ) -> None:
        """Report a join that no seed answered: log that the agent found only itself, or raise."""
        own = (me.address, *streams.own_addresses)
        if not self._resolve_only_to(own, checksums):
            failures = self._describe_failures(checksums, streams.failure, own)
            raise JoinFailed(
                f"no seed answered ({failures}). As long as {me.name} runs, it tries them again; "
                "check the addresses, the cluster's name and the keys",
            )
        if not self._has_logged_alone:
            self._has_logged_alone = True
            text = (
                "%(agent)s: the seeds (%(seeds)s) lead only to this agent itself; it is alone "
                "until others join it, and resolves the seeds again"
            )
            seeds = ", ".join(map(self._seed_text, checksums))
            log_event(log, logging.INFO, "alone", text, agent=me.name, seeds=seeds)

    def _seed_text(self, checksum: int) -> str:
        return seed_text(self._seeds[checksum]) if checksum in self._seeds else "a seed"

    def _resolve_only_to(self, own: Container[Address], checksums: Iterable[int]) -> bool:
        """Return true if all these seeds were resolved, and to this agent only."""
        return not any(
            seed in self._lookup_errors or self._peer_addresses(seed, own) for seed in checksums
        )

    def _peer_addresses(self, checksum: int, own: Container[Address]) -> list[Address]:
        """Return the addresses of a seed that do not stand for this agent.

        A name such as ``localhost`` lists the agent's machine twice, for IPv4 and for IPv6. So if a
        seed has an address in `own`, only its addresses of the same version count.
        """
        addresses = self._addresses.get(checksum, [])
        if is_ipv6 := {":" in address[0] for address in addresses if address in own}:
            addresses = [address for address in addresses if (":" in address[0]) in is_ipv6]
        return [address for address in addresses if address not in own]

    def _describe_failures(
        self, checksums: Iterable[int], reason: Callable[[Address], str], own: Container[Address]
    ) -> str:
        """Say why none of these seeds answered; `reason` knows why each address did not."""
        parts = []
        for checksum in checksums:
            text = self._seed_text(checksum)
            if checksum in self._lookup_errors:
                parts.append(f"{text}: {self._lookup_errors[checksum]}")
            for address in self._peer_addresses(checksum, own):
                at = format_address(address)
                parts.append(f"{at if at == text else f'{text} at {at}'}: {reason(address)}")
        return "; ".join(parts)
