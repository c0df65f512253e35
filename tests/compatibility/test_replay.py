"""Until the library version rises, this release applies a log exactly as the previous one does."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from functools import cache

import cbor2
import pytest

from catalog.parts import Keys
from quorum.batteries import Lock
from tests.compatibility import replay

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def first_difference(old, tmp_path_factory, pytestconfig) -> Callable[..., object]:
    """Returns the first lines in which the two releases differ for a kind of state, or None."""

    @cache
    def recorded(kind: str, library_version: int) -> tuple[list[bytes], list[str]]:
        file, seed = tmp_path_factory.mktemp("logs") / kind, pytestconfig.option.hypothesis_seed
        command = [sys.executable, "-P", replay.__file__, kind, file, seed, str(library_version)]
        lines = subprocess.check_output(command, env=old.environment, text=True).splitlines()
        return cbor2.loads(file.read_bytes()), lines

    def compare(kind: str, library_version: int = 3) -> object:
        log, lines = recorded(kind, library_version)
        pairs = zip(lines, replay.replay(kind, log), strict=True)
        return next((pair for pair in pairs if pair[0] != pair[1]), None)

    return compare


@pytest.mark.parametrize("kind", replay.STATES)
def test_both_releases_get_the_same_results_and_states(first_difference, kind):
    """If this fails, name your change in `quorumkit._behaviours`, and keep the old behaviour."""
    assert first_difference(kind, library_version=2) is None
    assert first_difference(kind, library_version=3) is None


def test_a_behaviour_change_in_a_built_in_type_is_detected(first_difference, monkeypatch):
    """A lock is never granted."""
    monkeypatch.setattr(Lock, "_acquire", lambda *_: (0, 0.0))
    assert first_difference("batteries") is not None


def test_a_changed_registry_is_detected(first_difference, monkeypatch):
    """The end of a session no longer releases its keys."""
    monkeypatch.setattr(Keys, "_on_session_ended", lambda *_: None)
    assert first_difference("registry") is not None
