"""Tests of the files with an agent's registrations."""

from __future__ import annotations

import pytest
from attrs import evolve

from catalog._agent.local.persistence import (
    ClaimSource,
    SavedCheck,
    SavedInstance,
    SavedRegistrations,
    open_registration_files,
)
from catalog._cluster.config.agent import AgentConfig
from catalog._registry.instance_rules import PLAIN, Claim, InstanceRecord
from catalog._registry.services.checks import AliasCheck, HttpCheck, ScriptCheck, TtlCheck
from catalog._registry.services.values import Service, Weights
from catalog.errors import StartError

SAVED = SavedRegistrations(
    "n",
    (Service("web", port=80, tags=["a"], weights=Weights(3, 1), checks=[TtlCheck(5)]),),
    (
        SavedCheck(HttpCheck("http://h/", id="c", headers={"X": "y"}), "web"),
        SavedCheck(ScriptCheck(("/bin/true",), id="s"), ""),
        SavedCheck(AliasCheck("web", id="a"), ""),
    ),
    {"": "moving house"},
)


@pytest.fixture
def config(tmp_path) -> AgentConfig:
    """An agent with a directory that is not there yet."""
    return AgentConfig("n", data_dir=tmp_path / "data")


def test_saved_registrations_are_loaded(config):
    """A new agent has none, and an agent without a directory has no file."""
    files = open_registration_files(config)
    assert SavedRegistrations("n") == files.saved
    files.save(SAVED)

    assert SAVED == open_registration_files(config).saved
    assert open_registration_files(AgentConfig("n")) is None


def test_saving_the_same_again_writes_nothing(config):
    """A sync costs milliseconds."""
    files = open_registration_files(config)
    files.save(SAVED)
    files.path.unlink()
    files.save(SAVED)

    assert not files.path.exists()


def test_a_damaged_file_is_refused_wherever_it_is_damaged(config):
    """The error names the file and the remedy, and no part of the file is used."""
    files = open_registration_files(config)
    files.save(SAVED)
    good = files.path.read_bytes()
    for damaged in (
        b"",
        good[:-1],
        good + b"x",
        *(good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :] for at in range(0, len(good), 7)),
    ):
        files.path.write_bytes(damaged)
        with pytest.raises(StartError, match="registrations is damaged"):
            open_registration_files(config)


def test_a_file_of_another_agent_is_refused(config):
    """Two agents in one directory would forget each other's services."""
    open_registration_files(config).save(SAVED)
    with pytest.raises(StartError, match="belongs to agent 'n'"):
        open_registration_files(AgentConfig("m", data_dir=config.data_dir))


@pytest.mark.parametrize(("owner", "token"), [(PLAIN, "first"), ("block", "second")])
def test_stale_claims_do_not_override_the_owner_or_the_token(owner, token):
    """An agent of 0.11 leaves the file `claims` as it is, and so may a power failure."""
    (web,) = SAVED.services
    stale = SavedInstance(InstanceRecord((Claim(web, "block"),)), {"block": ClaimSource("first")})
    saved = evolve(SAVED, owners={"web": owner} if owner else {}, tokens={"web": token})

    restored = saved.completed_by({"web": stale})["web"]

    assert [owner] == [claim.owner for claim in restored.record.claims]
    assert {owner: ClaimSource(token)} == restored.sources
