"""TLS contexts that trust only the authorities that we load into them.

Libraries such as truststore and pip-system-certs replace `ssl.SSLContext` by a subclass that also
trusts the system's authorities. That suits HTTPS, but it would open a cluster to each holder of a
public or company certificate. So our contexts derive from the class of the standard library.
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
