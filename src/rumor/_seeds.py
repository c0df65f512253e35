"""Seeds: where an agent looks for the members of its cluster.

    ("10.0.0.1", 7946)                  an address
    ("gossip.example.org", 7946)        a host name: all of its A and AAAA records
    "gossip.example.org:7946"           the same as one string
    "_gossip._tcp.example.org"          the SRV records of a service (RFC 2782): hosts and ports
    find_members                        an async function that returns any of the above

Seeds are stored as configured and resolved on every attempt. The agent can therefore find members
that have moved, or whose names did not resolve at first. While a seed fails to resolve, its last
known addresses are used. SRV records require the `quorumkit[dns]` extra.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Final, TypeAlias
from zlib import crc32

import trio

from quorumkit._dialer.on_trio import look_up
from quorumkit._dialer.policy import LOOKUP_SECONDS_MAX
from quorumkit._net.addresses import check_address, format_address, is_srv_name, parse_address
from quorumkit._net.listeners import plain_host
from rumor._core.messages import Address
from rumor._errors import ConfigError

Discovery: TypeAlias = Callable[[], Awaitable[Iterable["Address | str"]]]
"""An async function that returns seeds, for example from a cloud provider's API."""

Seed: TypeAlias = Address | str | Discovery
"""An `Address`, a ``"host:port"`` string, an SRV record name, or a `Discovery` function."""

ADDRESSES_MAX: Final = 1_024
"""The maximum number of addresses per seed; further ones are ignored."""

SRV_SECONDS: Final = 15.0
"""The timeout for a seed's SRV lookup. It allows for two unresponsive name servers."""

STRAGGLER_SECONDS: Final = 2.0
"""The timeout for a seed's remaining host names, once one of them is resolved."""


def check_seed(seed: Seed) -> Seed:
    """Return a seed unchanged, or raise :class:`~rumor.ConfigError` if it is invalid."""
    if callable(seed):
        return seed
    try:
        if isinstance(seed, str):
            if not is_srv_name(seed):
                parse_address(seed)
        elif [type(part) for part in seed] == [str, int]:
            check_address(*seed)
        else:
            raise ValueError(f"{seed!r} is not a host and a port number")  # noqa: TRY301
    except (TypeError, ValueError) as error:
        raise ConfigError(f"seed {seed!r}: {error}") from error
    return seed


def seed_text(seed: Seed) -> str:
    """Format a seed for logs and error messages."""
    if callable(seed):
        return getattr(seed, "__qualname__", type(seed).__qualname__)
    return seed if isinstance(seed, str) else format_address(seed)


def seed_checksum(seed: Seed) -> int:
    """Return the number by which the core knows a seed; it is equal at all members."""
    return crc32(seed_text(seed).encode())


async def resolve(seed: Seed) -> list[Address]:
    """Resolve a seed to all of its addresses.

    Raises:
        OSError: the seed has no addresses, or the lookup timed out.

    """
    try:
        with trio.fail_after(LOOKUP_SECONDS_MAX):
            found = await _resolve(seed)
    except trio.TooSlowError:
        raise OSError(f"not resolved within {LOOKUP_SECONDS_MAX:g} s") from None
    return list(dict.fromkeys(found))[:ADDRESSES_MAX]


async def _resolve(seed: Seed) -> list[Address]:
    if callable(seed):
        return await _resolve_any(await _discover(seed))
    if isinstance(seed, str) and is_srv_name(seed):
        return await _resolve_any(await _look_up_srv(seed))
    return await _look_up_host(parse_address(seed) if isinstance(seed, str) else seed)


async def _resolve_any(seeds: Iterable[Seed]) -> list[Address]:
    """Resolve several seeds in parallel; fail only if none has an address."""
    addresses: list[Address] = []
    errors: list[str] = []

    async def resolve_one(seed: Seed) -> None:
        try:
            addresses.extend(await _resolve(seed))
        except OSError as error:
            errors.append(f"{seed_text(seed)}: {error}")
        else:
            scope = nursery.cancel_scope
            scope.deadline = min(scope.deadline, trio.current_time() + STRAGGLER_SECONDS)

    async with trio.open_nursery() as nursery:
        for seed in seeds:
            nursery.start_soon(resolve_one, seed)
    if not addresses:
        raise OSError("; ".join(errors) or "it has no members now")
    return addresses


async def _discover(discovery: Discovery) -> list[Seed]:
    try:
        return [check_seed(seed) for seed in await discovery() if not callable(seed)]
    except Exception as error:
        raise OSError(f"{type(error).__name__}: {error}") from error


async def _look_up_host(address: Address) -> list[Address]:
    try:
        hosts = await look_up(address)
    except (OSError, UnicodeError) as error:
        raise OSError(getattr(error, "strerror", None) or str(error)) from error
    return [(plain_host(host), address[1]) for host in hosts]


async def _look_up_srv(name: str) -> list[Seed]:
    """Return host and port of each SRV record, best priority first."""
    try:
        import dns.asyncresolver  # noqa: PLC0415  # an optional dependency
        import dns.exception  # noqa: PLC0415
    except ImportError as error:
        raise OSError("SRV records need the extra: pip install 'quorumkit[dns]'") from error
    try:
        answer = await dns.asyncresolver.resolve(name, "SRV", lifetime=SRV_SECONDS, search=True)
    except dns.exception.DNSException as error:
        raise OSError(f"no SRV records: {error}") from error
    records = sorted(answer, key=lambda record: (record.priority, -record.weight))
    return [(record.target.to_text(omit_final_dot=True), record.port) for record in records]
