"""Addresses in settings. Clients import this module instead of all settings of an agent."""

from __future__ import annotations

from catalog.errors import ConfigError
from quorumkit._net import addresses
from quorumkit._net.addresses import Address


def parse_address(text: str, *, what: str = "address") -> Address:
    """Return host and port of `host:port`; an IPv6 host stands in brackets.

    Raises:
        ConfigError: `text` is something else; the message begins with `what`.

    """
    if not isinstance(text, str):
        raise ConfigError(f"{what} must be a text of the form host:port, not {text!r:.100}")
    try:
        return addresses.parse_address(text)
    except ValueError as error:
        raise ConfigError(f"{what} must be host:port: {error}") from error
