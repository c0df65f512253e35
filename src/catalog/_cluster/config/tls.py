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
from typing import TypeAlias

import trio

import quorum
from catalog.errors import ConfigError, ProtocolError
from quorumkit._net.streams import TlsStream
from quorumkit._tls.certificates import (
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


class SecretTls:
    """TLS among the holders of a secret."""

    def __init__(self, secret: str) -> None:
        self.secret: str = secret
        self.certificates: Contexts = secret_contexts(secret)


AnyTls: TypeAlias = "quorum.Tls | SecretTls"  # a string, because `Tls` loads Raft's wire format


def check_own_certificate(tls: quorum.Tls, names: Iterable[str]) -> datetime:
    """Validate the files of an agent that needs these names; return the certificate's expiry time.

    Raises:
        ConfigError: other agents would reject the certificate.

    """
    try:
        present, expires = tls.certificates.inspect_own()
    except ssl.SSLError as error:
        verify_message = getattr(error, "verify_message", "")  # only a failed verification has one
        reason = verify_message or error.reason or str(error)
        raise ConfigError(
            f"other agents will not accept the certificate {tls.cert}: {reason}"
        ) from error
    if missing := [name for name in names if name not in present]:
        raise ConfigError(
            f"the certificate {tls.cert} lacks the names {' and '.join(missing)}, which this "
            f"agent needs among its subject alternative names; it has: "
            f"{', '.join(present) or 'none'}; see catalog tls create --help"
        )
    return expires


def check_names(stream: trio.abc.Stream, names: Iterable[str]) -> None:
    """Raise `ProtocolError` unless the peer's certificate contains all of these names.

    Any peer passes if the connection uses the cluster's secret, or no TLS.
    """
    if not isinstance(stream, TlsStream) or uses_secret(stream):
        return
    present = certificate_names(stream)
    for name in names:
        if name not in present:
            raise _missing_name_error(present, name)


def check_role(stream: trio.abc.Stream, roles: tuple[str, ...], datacenter: str = "") -> None:
    """Raise `ProtocolError` unless the peer's certificate has one of these roles.

    If `datacenter` is empty, the role may be for any data centre. Any peer passes if the connection
    uses the cluster's secret, or no TLS.
    """
    if not isinstance(stream, TlsStream) or uses_secret(stream):
        return
    names = certificate_names(stream)
    if any(_grants_role(name, roles, datacenter) for name in names):
        return
    shown_datacenter = datacenter or "<datacenter>"
    wanted = " or ".join(role_name(role, shown_datacenter) for role in roles)
    raise _missing_name_error(names, wanted)


def _grants_role(name: str, roles: tuple[str, ...], datacenter: str) -> bool:
    """Return whether a name in a certificate grants one of these roles; see `check_role`."""
    match = ROLE_NAME.fullmatch(name)
    if match is None:
        return False
    role, role_datacenter = match.groups()
    datacenter_matches = not datacenter or role_datacenter == datacenter
    return role in roles and datacenter_matches


def _missing_name_error(present: Iterable[str], wanted: str) -> ProtocolError:
    names = ", ".join(present) or "no name"
    return ProtocolError(f"the certificate is for {names}: it lacks the name {wanted}")
