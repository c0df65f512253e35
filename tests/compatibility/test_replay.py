"""Until the library version rises, this release applies a log exactly as the previous one does."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from functools import cache

import cbor2
import pytest

from catalog import Registry
from catalog.parts import KeptServices, Keys
from quorum.batteries import Lock
from quorum.lowlevel import Replicated
from tests.compatibility import replay

pytestmark = pytest.mark.long


Recording = tuple[list[bytes], list[str]]
"""A log, and the previous release's line for each entry."""


@pytest.fixture(scope="module")
def recorded(old, tmp_path_factory, pytestconfig) -> Callable[[str, int], Recording]:
    @cache
    def record(kind: str, library_version: int) -> Recording:
        file, seed = tmp_path_factory.mktemp("logs") / kind, pytestconfig.option.hypothesis_seed
        command = [sys.executable, "-P", replay.__file__, kind, file, seed, str(library_version)]
        lines = subprocess.check_output(command, env=old.environment, text=True).splitlines()
        return cbor2.loads(file.read_bytes()), lines

    return record


def first_difference(kind: str, log: list[bytes], lines: list[str]) -> tuple[str, str] | None:
    """Return the first lines in which the two releases differ, or None."""
    pairs = zip(lines, replay.replay(kind, log), strict=True)
    return next((pair for pair in pairs if pair[0] != pair[1]), None)


@pytest.mark.parametrize("kind", replay.STATES)
def test_both_releases_get_the_same_results_and_states(recorded, kind):
    """If this fails, name your change in `quorumkit._behaviours`, and keep the old behaviour."""
    assert first_difference(kind, *recorded(kind, 2)) is None
    assert first_difference(kind, *recorded(kind, 3)) is None


def test_a_behaviour_change_in_a_built_in_type_is_detected(recorded, monkeypatch):
    """A lock is never granted."""
    monkeypatch.setattr(Lock, "_acquire", lambda *_: (0, 0.0))
    assert first_difference("batteries", *recorded("batteries", 3)) is not None


def test_a_changed_registry_is_detected(recorded, monkeypatch):
    """The end of a session no longer releases its keys."""
    monkeypatch.setattr(Keys, "_on_session_ended", lambda *_: None)
    assert first_difference("registry", *recorded("registry", 3)) is not None


def test_the_old_rules_for_instances_last_until_the_new_schemas_are_recorded(recorded):
    """With a migration, the library version rises first. The new rules then lack their fields."""
    log, lines = recorded("providers", 3)
    rise = Replicated(Registry()).encode_library_version(with_schema=False)
    assert first_difference("providers", [log[0], rise, *log[2:]], lines) is None


def test_new_rules_for_instances_without_their_gate_are_detected(recorded, monkeypatch):
    monkeypatch.setattr(KeptServices, "_follows_old_rules", lambda _self: False)
    assert first_difference("providers", *recorded("providers", 3)) is not None
