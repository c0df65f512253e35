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
    for item in value if isinstance(value, tuple) else (value,):
        if not isinstance(item, str) or not re.fullmatch(pattern, item):
            raise ConfigError(f"http {attribute.name} must be {expected}, not {item!r}")


@frozen(kw_only=True)
class HttpSettings:
    """Limits and protection of the HTTP interface; see docs/access-control.md."""

    connections_max: int = field(default=4096, validator=_check_count)
    """The maximum number of concurrent connections. Each blocking query occupies one."""
    connections_per_client_max: int = field(default=200, validator=_check_count)
    """The maximum number of concurrent connections from one address, like Consul's
    `http_max_conns_per_client`."""
    read_rate_per_client: float = field(default=inf, validator=_check_rate)
    """Reads per second allowed from one address. Excess requests receive status 429."""
    write_rate_per_client: float = field(default=inf, validator=_check_rate)
    """Writes per second allowed from one address. Excess requests receive status 429."""
    read_rate: float = field(default=inf, validator=_check_rate)
    """Reads per second allowed across all clients. Excess requests receive status 503."""
    write_rate: float = field(default=inf, validator=_check_rate)
    """Writes per second allowed across all clients. Excess requests receive status 503."""
    tls_cert: Path | None = field(default=None, converter=optional(Path))
    """The certificate (PEM) for HTTPS. A renewed file is used without a restart."""
    tls_key: Path | None = field(default=None, converter=optional(Path))
    """The unencrypted private key (PEM) for `tls_cert`."""
    tls_client_ca: Path | None = field(default=None, converter=optional(Path))
    """If set, HTTPS clients must present a certificate signed by this certificate authority."""
    socket_user: str = field(default="", validator=instance_of(str))
    """The Unix socket's owner, by name or number. Defaults to the agent's user."""
    socket_group: str = field(default="", validator=instance_of(str))
    """The Unix socket's group, by name or number. Defaults to the agent's group."""
    socket_mode: str = field(default="", validator=_check_form)
    """The Unix socket's permissions in octal. Defaults to `600`, or `660` with `socket_group`."""
    allowed_hosts: tuple[str, ...] = field(default=(), converter=strings, validator=_check_form)
    """The domain names allowed in the `Host` header; `*` is a wildcard. If empty, the header is
    checked only on loopback addresses."""
    allowed_origins: tuple[str, ...] = field(default=(), converter=strings, validator=_check_form)
    """The origins whose pages may send requests, in addition to the agent's own page."""

    def __attrs_post_init__(self) -> None:
        if (self.tls_cert is None) != (self.tls_key is None):
            raise ConfigError("http tls_cert and tls_key belong together: set both")
        if self.tls_client_ca is not None and self.tls_cert is None:
            raise ConfigError("http tls_client_ca needs tls_cert and tls_key")
