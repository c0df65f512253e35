"""TLS contexts that trust only the certificate authorities that we load into them.

Libraries such as truststore and pip-system-certs replace `ssl.SSLContext` with a subclass that also
trusts the system's authorities. That suits HTTPS, but it would open a cluster to any holder of a
public or corporate certificate. Our contexts therefore derive from the original standard library
class.
"""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    _Standard = ssl.SSLContext
else:
    _Standard = next(kind for kind in reversed(ssl.SSLContext.__mro__) if kind.__module__ == "ssl")


class PrivateContext(_Standard):
    """An `ssl.SSLContext` that behaves the same whether or not a library has replaced that name."""

    # The standard setters look up the name `ssl.SSLContext` to reach its base class, and call
    # themselves for ever once it is replaced. So use the attributes of that base class directly.
    minimum_version = super(_Standard, _Standard).minimum_version
    verify_mode = super(_Standard, _Standard).verify_mode


class SecretContext(PrivateContext):
    """A context that trusts only the holders of a secret."""
