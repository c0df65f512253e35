"""Gossip keys on disk: keys that were changed while the agent ran are used after a restart.

    data_dir/keyring.json       {"encrypt": fingerprint of the setting, "keys": [base64, ...]}
    data_dir/keyring-wan.json   the same for gossip between data centres

The first key encrypts, and all of them decrypt. The file is written when the keys are changed by a
request to the whole cluster, before the agent confirms it. As long as the setting `encrypt` (or
`encrypt_wan`) is the same as then, the keys in the file are used: otherwise an agent would return
with a key that the cluster has given up. If the setting was changed since then, it is used, and the
keys in the file only decrypt. So a wrong key can be corrected in the configuration.
"""

from __future__ import annotations

import base64
import json
import logging
import os
from pathlib import Path
from typing import Final

import rumor
from catalog.config.agent import AgentConfig
from catalog.config.saved_files import read_saved
from catalog.errors import StartError
from quorumkit.durable_files import write_durably
from rumor.keyring import KEYS_MAX

log = logging.getLogger("catalog")

FILE: Final = "keyring.json"
FILE_WAN: Final = "keyring-wan.json"


class StoredKeyring(rumor.Keyring):
    """A keyring whose changes are written to a file."""

    def __init__(self, path: Path, setting: str, primary: bytes, *others: bytes) -> None:
        self._path = path
        self._setting = setting
        self._is_loaded = False
        super().__init__(primary, *others)
        self._is_loaded = True

    def install(self, key: bytes) -> None:
        """See `rumor.Keyring.install`."""
        if self._is_loaded and key not in self.keys:
            rumor.Keyring(self.primary, *self.keys).install(key)  # raises if that is not possible
            self._write(self.primary, (*self.keys, key))
        super().install(key)

    def use(self, key: bytes) -> None:
        """See `rumor.Keyring.use`."""
        if key in self.keys:
            self._write(key, self.keys)
        super().use(key)

    def remove(self, key: bytes) -> None:
        """See `rumor.Keyring.remove`."""
        if key != self.primary:
            self._write(self.primary, tuple(one for one in self.keys if one != key))
        super().remove(key)

    def _write(self, primary: bytes, keys: tuple[bytes, ...]) -> None:
        others = [one for one in keys if one != primary]
        texts = [base64.b64encode(one).decode() for one in (primary, *others)]
        data = json.dumps({"encrypt": self._setting, "keys": texts}, indent=2).encode() + b"\n"
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            write_durably(self._path, data, mode=0o600)
        except OSError as error:
            raise rumor.ConfigError(
                f"{self._path} cannot be written ({os.strerror(error.errno or 0)}): the keys are "
                f"the same as before"
            ) from error


def load_keyring(config: AgentConfig, *, wan: bool = False) -> rumor.Keyring | None:
    """Return the keys of an agent, or those between data centres; `None`: gossip is not encrypted.

    Raises:
        StartError: the file is damaged or cannot be read.

    """
    text = config.encrypt_wan if wan else config.encrypt
    encrypt = None if text is None else base64.b64decode(text)
    try:
        if config.data_dir is None:
            return None if encrypt is None else rumor.Keyring(encrypt)
        path = config.data_dir / (FILE_WAN if wan else FILE)
        setting = "" if encrypt is None else rumor.Keyring.fingerprint(encrypt)
        stored_setting, keys = read_saved(path, _parse, "restore it, or delete it") or ("", ())
        if encrypt is not None and setting != stored_setting:
            if keys and encrypt != keys[0]:
                log.warning("%s: encrypt was changed; it is used instead of %s", config.name, path)
            keys = (encrypt, *(key for key in keys if key != encrypt))[:KEYS_MAX]
        elif encrypt is not None and encrypt not in keys:
            log.warning(
                "%s: encrypt is an old key, so the keys in %s are used; set it to the current key, "
                "or this agent cannot join after losing that file",
                config.name,
                path,
            )
        return StoredKeyring(path, setting, *keys) if keys else None
    except rumor.ConfigError as error:
        raise StartError(f"gossip has no keys: {error}") from error


def _parse(data: bytes) -> tuple[str, tuple[bytes, ...]]:
    """Return the fingerprint of the setting, and the keys."""
    content = json.loads(data)
    if isinstance(content, list):  # version 0.1.0 stored only the keys
        content = {"encrypt": "", "keys": content}
    keys = tuple(base64.b64decode(text, validate=True) for text in content["keys"])
    if not keys or not isinstance(content["encrypt"], str):
        raise ValueError("it holds no keys")
    return content["encrypt"], keys
