"""`host:port` addresses, as used in settings, configurations and handshakes."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from typing import TypeAlias, TypeVar

Address: TypeAlias = tuple[str, int]
"""A host and a port."""

T = TypeVar("T")

WILDCARDS = ("0.0.0.0", "::")  # noqa: S104 - compared with, not bound
"""The hosts with which a server listens on all its addresses. No other machine can dial them."""
PORT_MAX = 65535
"""The highest port. `getaddrinfo` accepts higher ones on some systems, and drops their upper bits:
port 70000 becomes 4464."""


def parse_address(text: str) -> Address:
    """Parse `host:port` into a host and a port. An IPv6 host must be in brackets.

    Raises:
        ValueError: the string is malformed. The message quotes it and shows the expected format.

    """
    host, colon, port = text.rpartition(":")
    if "://" in text:
        raise ValueError(f"{text!r} is a URL: write only host:port, such as 10.0.0.1:8300")
    if ":" in host and (";" in host or len(host.split()) > 1):
        raise ValueError(f"{text!r} is not host:port: in a list, put commas between the addresses")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError(f"{text!r}: write an IPv6 address in brackets, such as [::1]:8300")
    if not colon or not host or not (port.isascii() and port.isdigit()):
        raise ValueError(f"{text!r} is not host:port, such as 10.0.0.1:8300")
    return check_address(host, int(port))


def address_list(addresses: str | Iterable[T]) -> tuple[str | T, ...]:
    """Flatten a list of addresses. The list, or any item, may be a comma-separated string."""
    if isinstance(addresses, str):
        return tuple(filter(None, map(str.strip, addresses.split(","))))
    lists = (
        address_list(item) if isinstance(item, str) and item else (item,) for item in addresses
    )
    return tuple(address for items in lists for address in items)


def check_address(host: str, port: int) -> Address:
    """Return host and port unchanged, or raise ValueError if no server can have them."""
    if not 0 <= port <= PORT_MAX:
        raise ValueError(f"port {port} of host {host!r} is not within 0 to {PORT_MAX}")
    try:
        host.encode("idna")  # as `getaddrinfo` does
    except UnicodeError as error:
        raise ValueError(f"{host!r} is not a host name or an IP address: {error}") from error
    if not host or not host.isprintable() or " " in host:
        raise ValueError(f"{host!r} is not a host name or an IP address")
    return host, port


def format_address(address: Address) -> str:
    """Return `host:port`, the inverse of `parse_address`."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_ip_address(host: str) -> bool:
    """Return true for an IPv4 or IPv6 address, and false for a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_localhost(host: str) -> bool:
    """Return true for the names that mean loopback on every machine (RFC 6761, section 6.3)."""
    return host.lower().rstrip(".").rpartition(".")[2] == "localhost"


def is_loopback(host: str) -> bool:
    """Return true if only this machine can reach a host, which is a name or an IP address."""
    return ipaddress.ip_address(host).is_loopback if is_ip_address(host) else is_localhost(host)


def is_srv_name(text: str) -> bool:
    """Return whether this is a DNS SRV name, such as `_gossip._tcp.example.org`."""
    return text.startswith("_") and ":" not in text
