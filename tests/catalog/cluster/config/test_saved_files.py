"""Tests of the small files in the data directory."""

from __future__ import annotations

import pytest

from catalog._cluster.bootstrap import BootstrapState
from catalog._cluster.config.saved_files import SavedFile
from catalog.errors import StartError

ME = b'{"format": 3, "me": {"name": "a", "nonce": "n"}, "cluster": "c", '


def test_a_value_is_read_as_it_was_saved(tmp_path):
    """The directory is created, and only the owner can read the file."""
    file = SavedFile(tmp_path / "new", "tokens.json", dict[str, str], "")
    assert file.load() is None

    file.save({"a": "b"})

    assert {"a": "b"} == file.load()
    assert 0o600 == (tmp_path / "new" / "tokens.json").stat().st_mode & 0o777


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff",
        b'{"format": 3}',
        b"[]",
        b"5",
        ME + b'"agreed": "no"}',
        ME + b'"admission": ["", 3]}',
    ],
)
def test_a_damaged_file_is_refused(tmp_path, data):
    """Nothing is converted or guessed, and the error says what to do."""
    (tmp_path / "state.json").write_bytes(data)

    with pytest.raises(StartError, match=r"state\.json is damaged.*restore it"):
        SavedFile(tmp_path, "state.json", BootstrapState, "restore it").load()
