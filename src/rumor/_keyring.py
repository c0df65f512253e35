"""The symmetric keys that encrypt gossip.

A keyring holds one *primary* key, which encrypts, and any number of others, which only decrypt. A
running cluster can thus rotate its key without losing packets. Rotation takes three rounds, each
completed everywhere before the next begins::

    ring.install(new)       # everywhere: decrypt with it
    ring.use(new)           # everywhere: encrypt with it
    ring.remove(old)        # everywhere: refuse packets with the old key

The cipher is AES in Galois/Counter mode (NIST SP 800-38D) from the ``cryptography`` package, which
is imported when the first keyring is created: ``pip install quorumkit[encryption]``.

Nonces are 96 random bits, so one key should seal at most 2**32 packets. An idle cluster of 1,000
members takes weeks to send that many. Rotate the key periodically.
"""

from __future__ import annotations

import secrets
from hashlib import sha256
from typing import Any, Final

from rumor._errors import ConfigError, NotAuthentic

KEYS_MAX: Final = 8
"""The maximum number of keys in a keyring. An invalid packet is tried against every key."""

KEY_BYTES: Final = (16, 24, 32)
"""The valid key lengths in bytes, for AES-128, AES-192 and AES-256."""

FINGERPRINT_BYTES: Final = 8

NONCE_BYTES: Final = 12
TAG_BYTES: Final = 16


class Keyring:
    """An agent's gossip encryption keys. Changes take effect with the next packet.

    Keys are 16, 24 or 32 random bytes: see :meth:`new_key`. Raises
    :class:`~rumor.ConfigError` for anything else, and if ``cryptography`` is missing.
    """

    def __init__(self, primary: bytes, *others: bytes) -> None:
        self._ciphers: dict[bytes, Any] = {}
        for key in (primary, *others):
            self.install(key)
        self._primary = primary

    def __repr__(self) -> str:
        return f"<Keyring of {len(self._ciphers)} keys>"  # never the keys: this ends up in logs

    @staticmethod
    def new_key() -> bytes:
        """Generate a random 32-byte key to share among all members."""
        return secrets.token_bytes(32)

    @staticmethod
    def check(key: bytes) -> None:
        """Raise :class:`~rumor.ConfigError` unless this is a valid key."""
        if not isinstance(key, bytes) or len(key) not in KEY_BYTES:
            raise ConfigError("a key is 16, 24 or 32 bytes")

    @staticmethod
    def fingerprint(key: bytes) -> str:
        """Return a prefix of the key's SHA-256 hash, which identifies it without revealing it."""
        return sha256(key).digest()[:FINGERPRINT_BYTES].hex()

    @property
    def primary(self) -> bytes:
        """The key used for encryption."""
        return self._primary

    @property
    def keys(self) -> tuple[bytes, ...]:
        """All keys accepted for decryption, in installation order."""
        return tuple(self._ciphers)

    def install(self, key: bytes) -> None:
        """Add a decryption key. Does nothing if the key is already installed."""
        self.check(key)
        if len(self._ciphers) >= KEYS_MAX and key not in self._ciphers:
            raise ConfigError(f"there are {KEYS_MAX} keys already: remove one")
        self._ciphers.setdefault(key, _cipher(key))

    def use(self, key: bytes) -> None:
        """Make an installed key the primary key."""
        if key not in self._ciphers:
            raise ConfigError("this key is not installed; the primary key is the same as before")
        self._primary = key

    def remove(self, key: bytes) -> None:
        """Remove a key, which must not be the primary key."""
        if key == self._primary:
            raise ConfigError("the primary key cannot be removed; use another one first")
        self._ciphers.pop(key, None)

    def encrypt(self, nonce: bytes, data: bytes, label: bytes) -> bytes:
        """Encrypt `data` with `label` as associated data. The result is 16 bytes longer."""
        sealed: bytes = self._ciphers[self._primary].encrypt(nonce, data, label)
        return sealed

    def decrypt(self, nonce: bytes, sealed: bytes | memoryview, label: bytes) -> bytes:
        """Decrypt data that was encrypted with one of the keys and bound to this label.

        Raises :class:`~rumor.ProtocolError` if authentication fails. The cipher gives no reason.
        """
        from cryptography.exceptions import InvalidTag  # noqa: PLC0415  # an optional dependency

        if len(nonce) != NONCE_BYTES or len(sealed) < TAG_BYTES:
            raise NotAuthentic("too short to be sealed")
        first = self._ciphers[self._primary]
        for cipher in (first, *(c for c in self._ciphers.values() if c is not first)):
            try:
                data: bytes = cipher.decrypt(nonce, sealed, label)
            except InvalidTag:
                continue
            return data
        raise NotAuthentic("none of our keys sealed this for this cluster and purpose")


def _cipher(key: bytes) -> Any:
    try:
        from cryptography.hazmat.primitives.ciphers.aead import (  # noqa: PLC0415  # as above
            AESGCM,
        )
    except ImportError as error:
        raise ConfigError(
            "encryption needs the package `cryptography`: pip install 'quorumkit[encryption]'"
        ) from error
    return AESGCM(key)
