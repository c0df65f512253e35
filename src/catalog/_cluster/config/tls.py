"""Mutual TLS between agents.

    caller:  the protocol's four bytes (not encrypted), the TLS handshake, then everything else

Both ends present a certificate signed by the cluster's certificate authority. One of its subject
alternative names (dNSName or URI, no wildcards) states a role and a data centre:

    server.dc1.catalog   may vote, answer the requests of agents, and connect to other data centres
    client.dc1.catalog   may answer the requests of users
    user.dc1.catalog     may only send requests

An agent's certificate also contains its name, so one server cannot impersonate another. A holder of
the cluster's secret, which replaces these files, has all names and roles.

Gossip uses datagrams, which TLS does not protect. It has its own encryption keys (`encrypt`).
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import TypeAlias

import trio
from attrs import field, frozen

from catalog.errors import ConfigError, ProtocolError
from quorumkit._net.streams import TlsStream
from quorumkit._tls.certificates import (
    Certificates,
    Contexts,
    certificate_names,
    secret_contexts,
    uses_secret,
)

ROLE_NAME = re.compile(r"(server|client|user)\.([\w-]+)\.catalog")
"""Matches the results of `role_name`; its groups are the role and the data centre."""
AGENT_ROLES = ("server", "client")


def role_name(role: str, datacenter: str) -> str:
    """Return the name that gives a certificate a role: `server`, `client` or `user`."""
    return f"{role}.{datacenter}.catalog"


def server_role(datacenter: str) -> str:
    """Return the name in the certificates of all servers of a data centre."""
    return role_name("server", datacenter)


class SecretTrust:
    """TLS among the holders of a secret."""

    def __init__(self, secret: str) -> None:
        self.secret: str = secret
        self.certificates: Contexts = secret_contexts(secret)


@frozen
class Trust:
    """The certificate files (PEM) of an agent or a user.

    Certificates are checked during the handshake, so expiry does not close open connections.
    Renewed files are used for the next connection, without a restart.

    Raises:
        ConfigError: the files are missing or do not match.

    """

    ca: Path = field(converter=Path)
    """The CA certificate that signs all agent and user certificates."""
    cert: Path = field(converter=Path)
    """The certificate to present, with any intermediate certificates."""
    key: Path = field(converter=Path)
    """The unencrypted private key for `cert`."""
    names: tuple[str, ...] = field(default=(), kw_only=True)
    """The names that `check_own` expects in the certificate."""
    certificates: Certificates = field(init=False, repr=False, eq=False)

    @certificates.default
    def _load(self) -> Certificates:
        try:
            return Certificates(self.cert, self.key, self.ca)
        except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
            raise ConfigError(
                f"TLS cannot be used with tls_ca {self.ca}, tls_cert {self.cert} and tls_key "
                f"{self.key}: {error}; check that the files are readable and belong together"
            ) from error

    def check_own(self) -> datetime:
        """Validate an agent's files, and return the certificate's expiry time.

        Raises:
            ConfigError: the files cannot be used, or other agents would reject the certificate.

        """
        try:
            present, expires = self._load().inspect_own()
        except ssl.SSLError as error:
            why = getattr(error, "verify_message", "") or error.reason or str(error)
            raise ConfigError(
                f"other agents will not accept the certificate {self.cert}: {why}"
            ) from error
        if missing := [name for name in self.names if name not in present]:
            raise ConfigError(
                f"the certificate {self.cert} lacks the names {' and '.join(missing)}, which this "
                f"agent needs among its subject alternative names; it has: "
                f"{', '.join(present) or 'none'}; see catalog tls create --help"
            )
        return expires


AnyTrust: TypeAlias = Trust | SecretTrust


def check_names(stream: trio.abc.Stream, names: Iterable[str]) -> None:
    """Raise `ProtocolError` unless the peer's certificate contains all of these names.

    Only certificate files are checked.
    """
    if not isinstance(stream, TlsStream) or uses_secret(stream):
        return
    present = certificate_names(stream)
    for missing in (name for name in names if name not in present):
        raise ProtocolError(
            f"the certificate is for {', '.join(present) or 'no name'}: it lacks the name {missing}"
        )


def check_role(stream: trio.abc.Stream, roles: tuple[str, ...], datacenter: str = "") -> None:
    """Raise `ProtocolError` unless the other end's certificate has one of these roles.

    Without a `datacenter` any one is accepted. Only certificate files are checked.
    """
    if not isinstance(stream, TlsStream) or uses_secret(stream):
        return
    names = certificate_names(stream)
    found = filter(None, map(ROLE_NAME.fullmatch, names))
    if not any(match[1] in roles and datacenter in ("", match[2]) for match in found):
        wanted = " or ".join(role_name(role, datacenter or "<datacenter>") for role in roles)
        raise ProtocolError(
            f"the certificate is for {', '.join(names) or 'no name'}: it lacks the name {wanted}"
        )
