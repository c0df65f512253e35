"""Keys that outlive the agent."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest
from attrs import evolve

import rumor
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.keyring import load_keyring
from catalog.errors import StartError

OLD, NEW = bytes(range(32)), bytes(32)
ENCRYPT = base64.b64encode(OLD).decode()


@pytest.fixture
def config(tmp_path: Path) -> AgentConfig:
    """A server that was given a key."""
    return AgentConfig("a", server=True, data_dir=tmp_path / "deep" / "data", encrypt=ENCRYPT)


def test_gossip_is_unencrypted_without_a_key(tmp_path):
    """There is no key in the settings or on disk."""
    assert load_keyring(AgentConfig("a")) is None
    assert load_keyring(AgentConfig("a", server=True, data_dir=tmp_path)) is None
    assert [] == list(tmp_path.iterdir())


def test_without_a_directory_the_setting_is_used():
    """Nothing is stored."""
    assert OLD == load_keyring(AgentConfig("a", encrypt=ENCRYPT)).primary


def test_a_key_that_was_never_changed_is_not_stored(config):
    """A wrong key can thus be corrected in the settings."""
    assert OLD == load_keyring(config).primary
    corrected = evolve(config, encrypt=base64.b64encode(NEW).decode())

    assert (NEW, (NEW,)) == (load_keyring(corrected).primary, load_keyring(corrected).keys)
    assert not config.data_dir.exists()


def test_a_setting_that_was_changed_replaces_the_stored_keys(config, caplog):
    """This holds even after a change by request. A stored key may have leaked."""
    third = bytes(range(1, 33))
    load_keyring(config).install(NEW)
    load_keyring(config).use(NEW)
    corrected = evolve(config, encrypt=base64.b64encode(third).decode())

    assert NEW == load_keyring(config).primary
    assert (third, (third,)) == (
        load_keyring(corrected).primary,
        load_keyring(corrected).keys,
    )
    assert "encrypt was changed" in caplog.text
    assert (third,) == load_keyring(evolve(config, encrypt=None)).keys


def test_keys_that_were_changed_are_used_after_a_restart(config):
    """Each step is on the disk, and readable for its owner only."""
    ring = load_keyring(config)
    ring.install(NEW)
    assert (OLD, (OLD, NEW)) == (load_keyring(config).primary, load_keyring(config).keys)
    ring.use(NEW)
    assert NEW == load_keyring(config).primary
    ring.remove(OLD)
    assert (NEW,) == load_keyring(config).keys
    assert 0o600 == (config.data_dir / "keyring.json").stat().st_mode & 0o777


def test_an_unsaved_key_change_is_refused(config, monkeypatch):
    """A key change that cannot be saved is refused."""
    ring = load_keyring(config)

    def fail(*_, **__):
        raise OSError(28, "full")

    monkeypatch.setattr("catalog._cluster.config.saved_files.write_durably", fail)
    with pytest.raises(rumor.ConfigError, match="the keys are the same as before"):
        ring.install(NEW)
    assert (OLD,) == ring.keys


def test_invalid_changes_are_not_stored(config):
    """The rules of every keyring hold for this one."""
    load_keyring(config).install(bytes(range(2, 34)))
    ring = load_keyring(config)
    before = (config.data_dir / "keyring.json").read_bytes()
    for change in (
        lambda: ring.install(b"short"),
        lambda: ring.use(NEW),
        lambda: ring.remove(OLD),
    ):
        with pytest.raises(rumor.ConfigError):
            change()
    assert before == (config.data_dir / "keyring.json").read_bytes()


@pytest.mark.parametrize(
    "damage",
    [
        "{",
        "[]",
        json.dumps({"format": 3, "encrypt": "", "keys": []}),
        json.dumps({"format": 3, "encrypt": "", "keys": ["x"]}),
        json.dumps({"format": 3, "encrypt": "", "keys": [7]}),
        json.dumps({"format": 3, "encrypt": 7, "keys": [ENCRYPT]}),
        json.dumps({"format": 3, "encrypt": "", "keys": ["AAAA"]}),
    ],
)
def test_a_damaged_file_is_refused(config, damage):
    """It may hold the only key that the cluster still uses."""
    config.data_dir.mkdir(parents=True)
    (config.data_dir / "keyring.json").write_text(damage)
    with pytest.raises(StartError):
        load_keyring(config)
    assert damage == (config.data_dir / "keyring.json").read_text()


def test_a_restart_during_a_rotation_keeps_the_installed_key(config):
    """After the previous rotation, the operator has updated the setting without a restart."""
    keyring, third = load_keyring(config), bytes(range(1, 33))
    keyring.install(NEW)
    keyring.use(NEW)
    keyring.remove(OLD)
    keyring.install(third)
    assert (NEW, third) == load_keyring(evolve(config, encrypt=base64.b64encode(NEW).decode())).keys
