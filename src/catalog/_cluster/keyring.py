"""Cluster-wide changes to the gossip keys, which each agent persists across restarts.

    data_dir/keyring.json       {"encrypt": fingerprint of the setting, "keys": [base64, ...]}
    data_dir/keyring-wan.json   the same for gossip between data centres

The first key encrypts, and all keys decrypt. An agent writes the file before it acknowledges a
cluster-wide key change.

The file takes precedence as long as the `encrypt` (or `encrypt_wan`) setting is unchanged;
otherwise an agent would restart with a key that the cluster has retired. If the setting has
changed, it replaces the saved keys, so an operator can correct a wrong key or lock out a leaked
one. They stay only if it is one of them, because a rotation may then be under way.
"""

from __future__ import annotations

import base64
import os
from collections.abc import Awaitable, Callable, Iterable
from logging import WARNING
from typing import Final

from attrs import field, frozen
from attrs.validators import min_len

import rumor
from catalog._cluster.agent_info import KeyAction, KeysReport
from catalog._cluster.callers import READ, WRITE, Need
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.config.saved_files import SavedFile
from catalog._cluster.log import log_event
from catalog.errors import Indeterminate, StartError, Unavailable

FILE: Final = "keyring.json"
FILE_WAN: Final = "keyring-wan.json"


@frozen
class SavedKeys:
    """The content of a keyring's file."""

    encrypt: str
    """The fingerprint of the setting when the keys were changed; empty if there was none."""
    keys: tuple[str, ...] = field(repr=False, validator=min_len(1))
    """The keys as base64; the first one encrypts."""

    def __attrs_post_init__(self) -> None:
        for key in self.decoded():
            rumor.Keyring.check(key)

    def decoded(self) -> tuple[bytes, ...]:
        """Return the keys; raise `ValueError` if one is not base64."""
        return tuple(base64.b64decode(text, validate=True) for text in self.keys)


class StoredKeyring(rumor.Keyring):
    """A keyring whose changes are written to a file."""

    def __init__(
        self, file: SavedFile[SavedKeys], setting: str, primary: bytes, *others: bytes
    ) -> None:
        self._file = file
        self._setting = setting
        self._is_loaded = False
        """False while the base class installs the initial keys, which need not be written."""
        super().__init__(primary, *others)
        self._is_loaded = True

    def install(self, key: bytes) -> None:
        """Install a key as `rumor.Keyring` does, but save the change first."""
        if self._is_loaded and key not in self.keys:
            # Try it on a copy first, so that a key that is refused never reaches the file.
            trial = rumor.Keyring(self.primary, *self.keys)
            trial.install(key)
            self._write(self.primary, (*self.keys, key))
        super().install(key)

    def use(self, key: bytes) -> None:
        """Make a key the primary one as `rumor.Keyring` does, but save the change first."""
        if key in self.keys:  # otherwise the base class refuses
            self._write(key, self.keys)
        super().use(key)

    def remove(self, key: bytes) -> None:
        """Remove a key as `rumor.Keyring` does, but save the change first."""
        if key != self.primary:  # otherwise the base class refuses
            remaining = tuple(held for held in self.keys if held != key)
            self._write(self.primary, remaining)
        super().remove(key)

    def save(self) -> None:
        """Write the current keys."""
        self._write(self.primary, self.keys)

    def _write(self, primary: bytes, keys: tuple[bytes, ...]) -> None:
        """Save the keys with `primary` first; raise `rumor.ConfigError` if that fails."""
        others = [key for key in keys if key != primary]
        encoded_keys = tuple(base64.b64encode(key).decode() for key in (primary, *others))
        try:
            self._file.save(SavedKeys(self._setting, encoded_keys))
        except OSError as error:
            reason = os.strerror(error.errno or 0)
            raise rumor.ConfigError(
                f"{self._file} cannot be written ({reason}): the keys are the same as before"
            ) from error


def load_keyring(config: AgentConfig, *, wan: bool = False) -> rumor.Keyring | None:
    """Return the keys of the LAN or WAN pool, or `None` if its gossip is not encrypted.

    If the cluster has a secret, the keys are derived from it. Otherwise they come from the setting
    `encrypt` or `encrypt_wan`, and from the keys that are saved in `data_dir`.

    Raises:
        ConfigError: the secret cannot be used.
        StartError: the file is corrupt, or cannot be read or written.

    """
    try:
        if secret := config.read_secret():
            return _derive_keyring(secret, wan=wan)
        return _load_configured_keyring(config, wan=wan)
    except rumor.ConfigError as error:
        raise StartError(f"the gossip keys cannot be loaded: {error}") from error


def _derive_keyring(secret: str, *, wan: bool) -> rumor.Keyring:
    """Derive the keys of the LAN or WAN pool from the cluster's secret."""
    from quorumkit._tls.secret_keys import derive_keys  # noqa: PLC0415 - it needs an extra

    purpose = "WAN gossip" if wan else "gossip"
    return rumor.Keyring(*derive_keys(secret, purpose))


def _load_configured_keyring(config: AgentConfig, *, wan: bool) -> rumor.Keyring | None:
    """Return the keys from the settings and from `data_dir`, or `None` if there are none."""
    setting = config.encrypt_wan if wan else config.encrypt
    key = None if setting is None else base64.b64decode(setting)
    if config.data_dir is None:
        return None if key is None else rumor.Keyring(key)
    file_name = FILE_WAN if wan else FILE
    file = SavedFile(config.data_dir, file_name, SavedKeys, "restore it, or move it aside")
    return _load_stored_keyring(file, key, node=config.name)


def _load_stored_keyring(
    file: SavedFile[SavedKeys], configured: bytes | None, *, node: str
) -> StoredKeyring | None:
    """Combine the saved keys with the `configured` key; return `None` if there are no keys.

    The saved keys take precedence, unless a different key was configured after they were saved.
    """
    fingerprint = "" if configured is None else rumor.Keyring.fingerprint(configured)
    saved = file.load()
    if saved is None:
        return None if configured is None else StoredKeyring(file, fingerprint, configured)
    saved_keys = saved.decoded()
    if configured is not None:
        setting_has_changed = fingerprint != saved.encrypt
        if setting_has_changed:
            return _adopt_changed_key(file, configured, saved_keys, node=node)
        if configured not in saved_keys:
            text = (
                "%(node)s: encrypt is an old key, so the keys in %(file)s are used; set it to the "
                "current key, or this agent cannot join after losing that file"
            )
            log_event(WARNING, "key_outdated", text, node=node, file=str(file))
    return StoredKeyring(file, fingerprint, *saved_keys)


def _adopt_changed_key(
    file: SavedFile[SavedKeys], configured: bytes, saved_keys: tuple[bytes, ...], *, node: str
) -> StoredKeyring:
    """Return a keyring whose primary key is the newly `configured` one.

    The saved keys are kept only if they include that key, because a rotation may be under way.
    """
    fingerprint = rumor.Keyring.fingerprint(configured)
    saved_primary = saved_keys[0]
    if configured != saved_primary:
        text = "%(node)s: encrypt was changed; it is used instead of %(file)s"
        log_event(WARNING, "key_changed", text, node=node, file=str(file))
    if configured in saved_keys:
        return StoredKeyring(file, fingerprint, configured, *saved_keys)
    keyring = StoredKeyring(file, fingerprint, configured)
    keyring.save()  # so that no later setting brings the old keys back
    return keyring


def need_for_keys(_self: object, action: KeyAction) -> Need:
    """Return the permission for `change_keys`."""
    return Need("keyring", READ if action is KeyAction.LIST else WRITE)


async def change_keys(
    gossip: rumor.Agent,
    config: AgentConfig,
    action: KeyAction,
    key: bytes,
    *,
    force: bool,
    expected: Callable[[], Awaitable[Iterable[str]]] | None = None,
) -> KeysReport:
    """List or change the keys of a gossip pool, and report how many agents hold each key.

    Args:
        gossip: this agent's member of the pool.
        config: this agent's settings.
        action: the operation that all members perform.
        key: the key that the action concerns; `LIST` ignores it.
        force: change the keys even if that locks out failed members.
        expected: returns the names of all agents that belong to the pool. After a restart of all
            servers, gossip has forgotten the failed ones.

    Raises:
        ValueError: gossip is not encrypted, its keys come from the secret, or the key is invalid.
        Unavailable: some agents are out of reach, or would be locked out; a retry is safe.
        Indeterminate: the change has begun, but not every agent has confirmed it.

    """
    is_change = action is not KeyAction.LIST
    if is_change and config.read_secret():  # a restart would derive the old keys again
        raise ValueError("the gossip keys come from the secret: replace the secret instead")
    may_lock_out = action not in (KeyAction.LIST, KeyAction.INSTALL)
    if may_lock_out and not force:
        await _check_all_reachable(gossip, expected)
    try:
        report = await _run_action(gossip, action, key, force=force)
    except rumor.KeysIncomplete as error:
        if error.has_begun:
            raise Indeterminate(error.reason) from error
        raise Unavailable(error.reason) from error
    except rumor.ConfigError as error:
        raise ValueError(str(error)) from error
    return KeysReport(
        members=len(report.held),
        keys=dict(report.keys),
        primary=dict(report.primary),
        silent=tuple(report.silent),
    )


async def _run_action(
    gossip: rumor.Agent, action: KeyAction, key: bytes, *, force: bool
) -> rumor.KeyReport:
    """Call the method of `gossip.keys` that corresponds to an action."""
    if action is KeyAction.LIST:
        return await gossip.keys.list()
    if action is KeyAction.INSTALL:
        return await gossip.keys.install(key)
    if action is KeyAction.USE:
        return await gossip.keys.use(key, force=force)
    if action is KeyAction.REMOVE:
        return await gossip.keys.remove(key, force=force)
    return await gossip.keys.rotate(key, force=force)


async def _check_all_reachable(
    gossip: rumor.Agent, expected: Callable[[], Awaitable[Iterable[str]]] | None
) -> None:
    """Raise `Unavailable` if a member has failed, or if gossip does not know an expected one."""
    expected_names = set() if expected is None else set(await expected())
    failed = {name for name, member in gossip.members.items() if member.health is rumor.Health.DEAD}
    unknown = expected_names - gossip.members.keys()
    missing = failed | unknown
    if missing:
        raise Unavailable(
            f"gossip does not reach {', '.join(sorted(missing))}: they would be locked out, so "
            f"no key was changed. Wait until `catalog members` shows them alive, or use "
            f"--force (HTTP: ?force) and set `encrypt` to the new key on those nodes"
        )
