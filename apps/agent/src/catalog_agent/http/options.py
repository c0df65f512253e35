"""Query parameters that all reads have in common: consistency, blocking, filter, order.

Consul's API gives every read the same parameters. They are parsed once, into one value.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import Final

from attrs import field, frozen

from catalog_agent.http.durations import parse_duration

WAIT_SECONDS_DEFAULT: Final = 300.0
WAIT_SECONDS_MAX: Final = 600.0
"""Consul's limits of a blocking query."""
CACHED_SECONDS_MAX: Final = 3 * 86400.0
"""The maximum age of a `?cached` response if the client sets none, as in Consul."""
NUMBER_MAX: Final = 2**64 - 1

TRUE: Final = {"1", "t", "T", "true", "TRUE", "True"}
FALSE: Final = {"0", "f", "F", "false", "FALSE", "False"}
ENTERPRISE: Final = {"ns": "Namespaces", "partition": "Admin partitions"}
OPTION_HEADERS: Final = {b"authorization", b"cache-control", b"x-consul-token"}
"""The only headers that `read_options` gets."""


@frozen
class Options:
    """The options of one request."""

    datacenter: str | None = None
    """`None`: the agent's own."""
    index: int = 0
    """Respond when the result's index is higher than this; 0: at once."""
    wait: float = WAIT_SECONDS_DEFAULT
    """The timeout of a blocking query, in seconds."""
    consistent: bool = False
    stale: bool = False
    max_stale: float | None = None
    """Seconds that a `stale` response may be behind."""
    cached: bool = False
    max_age: float = CACHED_SECONDS_MAX
    """Seconds that a `cached` response may be old."""
    filter: str = ""
    """A filter expression; empty: everything passes."""
    near: str | None = None
    node_meta: Mapping[str, str] = field(factory=dict, hash=False)
    replication: str = ""
    """Only instances with this `Service.replication`; empty: all."""
    pretty: bool = False
    token: str = field(default="", repr=False)
    """The secret of the client's token; empty: it presents none."""
    variant: str = field(default="", repr=False, eq=False)
    """The inputs of a response, besides its path and the result of its read."""


def read_options(query: Mapping[str, Sequence[str]], headers: Mapping[str, str]) -> Options:
    """Return a request's options; if a parameter is repeated, the last value wins.

    Raises:
        ValueError: an option is not valid, contradicts another one, or is not supported.

    """
    params = {name: values[-1] for name, values in query.items()}
    consistent = "consistent" in params
    stale = "stale" in params
    cached = "cached" in params
    if consistent and stale:
        raise ValueError("Cannot specify ?stale with ?consistent, conflicting semantics.")
    if consistent and cached:
        raise ValueError("Cannot specify ?cached with ?consistent, conflicting semantics.")
    for name, feature in ENTERPRISE.items():
        if params.get(name, "default") not in ("", "default"):
            raise ValueError(
                f'Invalid query parameter: "{name}" - {feature} are a Consul Enterprise feature'
            )
    replication = params.get("replication", "")
    if replication not in ("", "raft", "gossip"):
        raise ValueError(f"Invalid replication: {replication[:40]!r} is neither raft nor gossip")
    max_stale = params.get("max_stale")
    index = params.get("index")
    token = _token(params, headers)
    lasting = [pair for pair in query.items() if pair[0] not in ("index", "wait")]
    return Options(
        datacenter=params.get("datacenter") or params.get("dc") or None,
        index=parse_number(index, what="index") if index else 0,
        wait=_wait(params.get("wait")),
        consistent=consistent,
        stale=stale or max_stale is not None,
        max_stale=parse_duration(max_stale, what="max_stale") if max_stale else None,
        cached=cached,
        max_age=_max_age(headers.get("cache-control", "") if cached else ""),
        filter=params.get("filter", ""),
        near=params.get("near") or None,
        node_meta=dict(_pair(text) for text in query.get("node-meta", ())),
        replication=replication,
        pretty="pretty" in params,
        token=token,
        variant=ascii((lasting, token)),
    )


def _token(params: Mapping[str, str], headers: Mapping[str, str]) -> str:
    """Return the token in a parameter, or else in one of the two headers for it."""
    scheme, _, bearer = headers.get("authorization", "").partition(" ")
    return (
        params.get("token")
        or headers.get("x-consul-token")
        or (bearer.strip() if scheme.lower() == "bearer" else "")
    )


def parse_number(text: str, *, what: str) -> int:
    """Return an unsigned 64-bit number.

    Raises:
        ValueError: the text is something else, or empty; the message names `what`.

    """
    if not text.isascii() or not text.isdigit() or len(text) > 20 or int(text) > NUMBER_MAX:
        raise ValueError(f"Invalid {what}: {text[:40]!r} is not a number from 0 to 2^64 - 1")
    return int(text)


def parse_bool(text: str, *, what: str) -> bool:
    """Parse a boolean as Go's `ParseBool` does.

    Raises:
        ValueError: the text is something else.

    """
    if text not in TRUE and text not in FALSE:
        raise ValueError(f"Invalid value for {what}: {text[:40]!r} is neither true nor false")
    return text in TRUE


def _wait(text: str | None) -> float:
    if not text:
        return WAIT_SECONDS_DEFAULT
    try:
        wait = parse_duration(text, what="wait")
    except ValueError as error:
        raise ValueError(f"Invalid wait time: {error}") from None
    return min(wait, WAIT_SECONDS_MAX) if wait > 0 else WAIT_SECONDS_DEFAULT


def _max_age(control: str) -> float:
    """Return the greatest age that `Cache-Control` allows (RFC 9111, section 5.2.1)."""
    directives = [part.strip().lower() for part in control.split(",")]
    if "must-revalidate" in directives:
        return 0.0
    ages = (
        directive.removeprefix("max-age=")
        for directive in directives
        if directive.startswith("max-age=")
    )
    text = next(ages, "")
    age = float(parse_number(text, what="max-age")) if text else inf
    return min(age, CACHED_SECONDS_MAX)


def _pair(text: str) -> tuple[str, str]:
    key, _, value = text.partition(":")
    return key, value
