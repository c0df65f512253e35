"""The error for a damaged directory says what is lost, and what to do."""

from __future__ import annotations

from pathlib import Path

import pytest

from quorum._core.effects import Trim
from quorum._core.messages import SnapshotMark
from quorum.errors import CorruptJournal
from quorum.storage._disk import RealDisk
from quorum.storage._journal_files import JournalFiles, Layout
from quorum.storage._record_format import read_record
from quorum.storage._replay import LogMetadata
from quorum.testing._storages import entries, write

MARK = SnapshotMark(2, 1, 10)


def open_files(directory: Path) -> JournalFiles:
    layout = Layout(directory, "n1", "blue", segment_bytes=400)
    return JournalFiles(layout, LogMetadata(), RealDisk())


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A server's directory, with several segments and a current snapshot."""
    place = tmp_path / "data"
    files = open_files(place)
    files.load()
    for index in range(1, 10):
        files.persist([write(entries(index, 1), vote="n2")])
    files.save_snapshot(MARK, (b"state",))
    files.trim(Trim(MARK, 3, 1))
    files.close()
    return place


def flip(path: Path, position: int | None = None) -> None:
    """Damage a byte, by default one behind the first record."""
    data = bytearray(path.read_bytes())
    if position is None:
        first = read_record(bytes(data), 0)
        assert first is not None
        position = first.stop + 45
    data[position] ^= 1
    path.write_bytes(data)


def journals(directory: Path) -> list[Path]:
    return sorted(path for path in directory.iterdir() if path.name.startswith("journal"))


def test_a_corruption_error_names_the_location_the_cause_and_the_remedy(directory: Path) -> None:
    damaged = journals(directory)[-2]
    flip(damaged)
    with pytest.raises(CorruptJournal) as caught:
        open_files(directory).load()
    error = caught.value
    assert (error.file, error.offset) != ("", 0)
    assert error.intact is not None
    assert 1 < error.intact < 9
    assert f"{error.file} is damaged at byte {error.offset}: {error.what}." in str(error)
    assert f"Entries up to {error.intact} can be read" in str(error)
    assert f"move everything out of {directory}" in str(error)
