"""Settings of the DNS interface. Durations are in seconds."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from attrs import Attribute, field, frozen

from catalog import ConfigError
from catalog.lowlevel import parse_address
from quorumkit import address_list

TTL_SECONDS_MAX = 2**31 - 1
"""RFC 2181, section 8."""
DOMAIN = re.compile(r"(?=.{1,200}$)[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*\.?")
"""A domain that leaves room for the names below it (RFC 1035, section 2.3.4)."""


def _check_domain(_self: object, attribute: Attribute[Any], value: str) -> None:
    if (value or attribute.name == "domain") and not DOMAIN.fullmatch(value):
        raise ConfigError(f"dns {attribute.name} must be a domain such as consul, not {value!r}")


def _check_ttl(_self: object, attribute: Attribute[Any], value: object) -> None:
    if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= TTL_SECONDS_MAX:
        raise ConfigError(f"dns {attribute.name} must be whole seconds, 0 or more, not {value!r}")


def _check_timeout(_self: object, attribute: Attribute[Any], value: float) -> None:
    if not 0 < value <= 60:
        raise ConfigError(f"dns {attribute.name} must be up to 60 seconds, not {value!r}")


def _addresses(value: Iterable[str]) -> tuple[str, ...]:
    return address_list(value)


def _check_recursors(_self: object, _attribute: Attribute[Any], value: tuple[Any, ...]) -> None:
    for address in value:
        parse_address(address, what="dns recursors")


@frozen(kw_only=True)
class DnsSettings:
    """Settings of the DNS interface."""

    domain: str = field(default="consul", validator=_check_domain)
    """The domain of all names, as in `web.service.consul`."""
    alt_domain: str = field(default="", validator=_check_domain)
    """An optional second domain that serves the same names."""
    node_ttl: int = field(default=0, validator=_check_ttl)
    """How long clients may cache node records; 0 disables caching."""
    service_ttl: int = field(default=0, validator=_check_ttl)
    """How long clients may cache service records."""
    only_passing: bool = False
    """Omit instances in the warning state as well as critical ones."""
    use_cache: bool = False
    """Answer from the agent's continuously updated cache, even while no server is reachable. The
    first query for a service goes to a server."""
    truncate: bool = True
    """Mark a UDP response as truncated if not all records fit, so that clients retry over TCP.
    Otherwise clients use the records that fit."""
    recursors: tuple[str, ...] = field(default=(), converter=_addresses, validator=_check_recursors)
    """Upstream resolvers (`host:port`) for names outside the domain. Without any, such queries are
    refused."""
    recursor_timeout: float = field(default=2.0, validator=_check_timeout)
    """The timeout for each of the `recursors`."""
