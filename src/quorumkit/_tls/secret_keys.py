"""Derives a certificate authority and gossip keys from a secret, using `cryptography`.

All holders of a secret derive the same authority, and each signs a certificate for itself. Ordinary
mutual TLS does the rest. Import this module only if there is a secret, because it needs an extra.
"""

from __future__ import annotations

import os
import secrets
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
)

from quorumkit._tls.tls_contexts import SecretContext

VALID_FROM: Final = datetime(1960, 1, 1, tzinfo=UTC)
VALID_UNTIL: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""The certificates are valid whatever a clock says (RFC 5280, 4.1.2.5)."""


def derive_keys(secret: str, purpose: str) -> list[bytes]:
    """Derive a 32-byte key from each line. Keys for different purposes are independent."""
    info = f"quorumkit {purpose}".encode()
    return [HKDF(SHA256(), 32, None, info).derive(line.encode()) for line in secret.split()]


class SecretCertificates:
    """The `Contexts` of a process that holds a secret."""

    def __init__(self, secret: str) -> None:
        keys = derive_keys(secret, "authority")
        authorities = [Ed25519PrivateKey.from_private_bytes(key) for key in keys]
        trusted = b"".join(_certificate(authority, signer=authority) for authority in authorities)
        self._client = SecretContext(ssl.PROTOCOL_TLS_CLIENT)
        self._server = SecretContext(ssl.PROTOCOL_TLS_SERVER)
        self._server.num_tickets = 0  # sessions are not resumed

        # `ssl` loads keys only from files. This one is useless without the password in our memory.
        own = Ed25519PrivateKey.generate()
        password = secrets.token_hex().encode()
        encryption = BestAvailableEncryption(password)
        encrypted = own.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption)
        with _temporary_file() as file:
            file.write_bytes(encrypted + _certificate(own, signer=authorities[0]))
            for context in (self._client, self._server):
                context.minimum_version = ssl.TLSVersion.TLSv1_3
                context.check_hostname = False
                context.verify_mode = ssl.CERT_REQUIRED
                context.load_verify_locations(cadata=trusted.decode())
                context.load_cert_chain(file, password=password)

    def client_context(self) -> ssl.SSLContext:
        """See `Contexts.client_context`."""
        return self._client

    def server_context(self) -> ssl.SSLContext:
        """See `Contexts.server_context`."""
        return self._server


@contextmanager
def _temporary_file() -> Iterator[Path]:
    """Yield a temporary file; in memory on Linux, because all disks may be full or read-only."""
    descriptors = Path("/proc/self/fd")
    if hasattr(os, "memfd_create") and descriptors.is_dir():
        with os.fdopen(os.memfd_create("own.pem"), "rb") as file:
            yield descriptors / str(file.fileno())
    else:  # also on Linux: conda-forge builds Python without `memfd_create`
        memory = "/dev/shm"  # noqa: S108 - the folder in it is private, and has a random name
        with TemporaryDirectory(dir=memory if os.access(memory, os.W_OK) else None) as folder:
            yield Path(folder, "own.pem")


def _certificate(owner: Ed25519PrivateKey, *, signer: Ed25519PrivateKey) -> bytes:
    """Return a certificate as PEM. A self-signed certificate is a CA."""
    return (
        x509.CertificateBuilder()
        .subject_name(_name(owner))
        .issuer_name(_name(signer))
        .public_key(owner.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(VALID_FROM)
        .not_valid_after(VALID_UNTIL)
        .add_extension(x509.BasicConstraints(ca=owner is signer, path_length=None), critical=True)
        .sign(signer, None)
        .public_bytes(Encoding.PEM)
    )


def _name(key: Ed25519PrivateKey) -> x509.Name:
    """Return a name that is unique to the key, because TLS looks up a CA by its name."""
    return x509.Name.from_rfc4514_string(f"CN={key.public_key().public_bytes_raw().hex()}")
