"""The symmetric keys with which the members of a cluster encrypt their messages.

A keyring holds one *primary* key, which encrypts, and any number of others, which only decrypt.
So the key of a running cluster is changed in three rounds, each finished everywhere before the
next begins, and no packet is lost on the way::

    ring.install(new)       # everywhere: decrypt with it
    ring.use(new)           # everywhere: encrypt with it
    ring.remove(old)        # everywhere: refuse packets with the old key

The cipher is AES in Galois/Counter mode (NIST SP 800-38D) by the ``cryptography`` package, which is
imported when the first keyring is made: ``pip install quorumkit[encryption]``.

Nonces are random and of 96 bits, so one key should seal no more than 2**32 packets: a cluster of
1,000 members at rest takes weeks for that. Change the key now and then.
"""

from __future__ import annotations

import secrets
from hashlib import sha256
from typing import Any, Final

from rumor._errors import ConfigError, NotAuthentic

KEYS_MAX: Final = 8
"""The limit on keys in a ring, because an invalid packet is tried with each of them."""

KEY_BYTES: Final = (16, 24, 32)
"""AES-128, AES-192, AES-256."""

FINGERPRINT_BYTES: Final = 8

NONCE_BYTES: Final = 12
TAG_BYTES: Final = 16


class Keyring:
    """The keys of one agent; a change applies from the next packet on.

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
        """Make a key of 32 bytes; give the same one to all members."""
        return secrets.token_bytes(32)

    @staticmethod
    def check(key: bytes) -> None:
        """Raise :class:`~rumor.ConfigError` unless this is a valid key."""
        if not isinstance(key, bytes) or len(key) not in KEY_BYTES:
            raise ConfigError("a key is 16, 24 or 32 bytes")

    @staticmethod
    def fingerprint(key: bytes) -> str:
        """Identify a key without revealing it, by the first bytes of its SHA-256."""
        return sha256(key).digest()[:FINGERPRINT_BYTES].hex()

    @property
    def primary(self) -> bytes:
        """The key that encrypts."""
        return self._primary

    @property
    def keys(self) -> tuple[bytes, ...]:
        """All keys that decrypt, in the order of their installation."""
        return tuple(self._ciphers)

    def install(self, key: bytes) -> None:
        """Decrypt with this key too; nothing happens if it is there already."""
        self.check(key)
        if len(self._ciphers) >= KEYS_MAX and key not in self._ciphers:
            raise ConfigError(f"there are {KEYS_MAX} keys already: remove one")
        self._ciphers.setdefault(key, _cipher(key))

    def use(self, key: bytes) -> None:
        """Encrypt with this key from now on; it must have been installed."""
        if key not in self._ciphers:
            raise ConfigError("this key is not installed; the primary key is the same as before")
        self._primary = key

    def remove(self, key: bytes) -> None:
        """Stop decrypting with this key; it must not be the primary key."""
        if key == self._primary:
            raise ConfigError("the primary key cannot be removed; use another one first")
        self._ciphers.pop(key, None)

    def encrypt(self, nonce: bytes, data: bytes, label: bytes) -> bytes:
        """Encrypt `data` with `label` as associated data. The result is 16 bytes longer."""
        sealed: bytes = self._ciphers[self._primary].encrypt(nonce, data, label)
        return sealed

    def decrypt(self, nonce: bytes, sealed: bytes, label: bytes) -> bytes:
        """Decrypt data that was encrypted with one of the keys and bound to this label.

        Raises :class:`~rumor.NotAuthentic` otherwise; the cipher says no more than that.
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
