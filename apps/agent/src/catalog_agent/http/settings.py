"""Settings of the HTTP interface."""

from __future__ import annotations

import re
from math import inf
from pathlib import Path
from typing import Any, Final

from attrs import Attribute, field, frozen
from attrs.converters import optional
from attrs.validators import instance_of

from catalog import ConfigError
from catalog.limits import strings

FORMS: Final = {
    "socket_mode": (r"(0?[0-7]{3})?", 'octal digits in quotes, such as "660"'),
    "allowed_hosts": (r"[\w.*-]+", 'host names without a port, such as "*.example.com"'),
    "allowed_origins": (r"https?://[^/\s*]+", 'origins such as "https://tools.example.com"'),
}
"""The pattern of each setting that is a text, and its description."""


def _check_count(_self: object, attribute: Attribute[Any], value: object) -> None:
    if isinstance(value, bool) or not isinstance(value, int) or value < 1:
        raise ConfigError(f"http {attribute.name} must be a number above 0, not {value!r}")


def _check_rate(_self: object, attribute: Attribute[Any], value: object) -> None:
    if isinstance(value, bool) or not isinstance(value, int | float) or not value > 0:
        raise ConfigError(f"http {attribute.name} must be a number above 0, not {value!r}")


def _check_form(_self: object, attribute: Attribute[Any], value: object) -> None:
    pattern, expected = FORMS[attribute.name]
    for one in value if isinstance(value, tuple) else (value,):
        if not isinstance(one, str) or not re.fullmatch(pattern, one):
            raise ConfigError(f"http {attribute.name} must be {expected}, not {one!r}")


@frozen(kw_only=True)
class HttpSettings:
    """Limits and protection of the HTTP interface; see docs/access-control.md."""

    connections_max: int = field(default=4096, validator=_check_count)
    """Connections at a time. Each blocking query of a client occupies one."""
    connections_per_client_max: int = field(default=200, validator=_check_count)
    """Connections at a time from one address; Consul's `http_max_conns_per_client`."""
    read_rate_per_client: float = field(default=inf, validator=_check_rate)
    """Reads per second from one address; further ones get status 429."""
    write_rate_per_client: float = field(default=inf, validator=_check_rate)
    """Writes per second from one address; further ones get status 429."""
    read_rate: float = field(default=inf, validator=_check_rate)
    """Reads per second from all clients together; further ones get status 503."""
    write_rate: float = field(default=inf, validator=_check_rate)
    """Writes per second from all clients together; further ones get status 503."""
    tls_cert: Path | None = field(default=None, converter=optional(Path))
    """The certificate (PEM) for HTTPS. A renewed file is used without a restart."""
    tls_key: Path | None = field(default=None, converter=optional(Path))
    """The private key (PEM) of that certificate, not encrypted."""
    tls_client_ca: Path | None = field(default=None, converter=optional(Path))
    """HTTPS clients need a certificate that this authority has signed; `None`: they need none."""
    socket_user: str = field(default="", validator=instance_of(str))
    """The owner of a Unix socket, by name or number; empty: the agent's user."""
    socket_group: str = field(default="", validator=instance_of(str))
    """The group of a Unix socket, by name or number; empty: the agent's group."""
    socket_mode: str = field(default="", validator=_check_form)
    """The permissions of a Unix socket in octal; empty: `600`, or `660` with `socket_group`."""
    allowed_hosts: tuple[str, ...] = field(default=(), converter=strings, validator=_check_form)
    """Domain names that the `Host` header may have; `*` matches any text. If there are none, the
    header is only checked on loopback addresses."""
    allowed_origins: tuple[str, ...] = field(default=(), converter=strings, validator=_check_form)
    """Web sites whose pages may send requests, besides the agent's own page."""

    def __attrs_post_init__(self) -> None:
        if (self.tls_cert is None) != (self.tls_key is None):
            raise ConfigError("http tls_cert and tls_key belong together: set both")
        if self.tls_client_ca is not None and self.tls_cert is None:
            raise ConfigError("http tls_client_ca needs tls_cert and tls_key")
