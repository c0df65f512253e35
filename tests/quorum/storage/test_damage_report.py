"""`quorum replace`: a damaged server's directory is set aside."""

from __future__ import annotations

from pathlib import Path

import pytest

from quorum.cli.app import main
from quorum.core.effects import Trim
from quorum.core.messages import SnapshotMark
from quorum.errors import CorruptJournal
from quorum.storage.disk import RealDisk
from quorum.storage.journal_files import JournalFiles, Layout
from quorum.storage.record_format import read_record
from quorum.storage.replay import Outline
from quorum.storage.snapshot_file import snapshot_name
from quorum.testing.storages import entries, write

MARK = SnapshotMark(2, 1, 10)


def open_files(directory: Path) -> JournalFiles:
    layout = Layout(directory, "n1", "blue", segment_bytes=400)
    return JournalFiles(layout, Outline(), RealDisk())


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


def content(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.glob("[js]*")}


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


def test_the_error_names_the_place_the_damage_and_the_remedy(directory: Path) -> None:
    """These facts are in its text, and in its attributes for programs."""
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
    assert f"quorum replace {directory}" in str(error)


def test_nothing_is_changed_without_yes(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The dry run says what is wrong, what is lost and what to do."""
    flip(journals(directory)[-2])
    before = content(directory)
    assert main(["replace", str(directory)]) == 0
    printed = capsys.readouterr().out
    assert "Server 'n1' of cluster 'blue'." in printed
    assert "is damaged at byte" in printed
    assert "start the server under its usual name" in printed
    assert "Nothing was changed" in printed
    assert before == content(directory)
    assert [directory] == list(directory.parent.iterdir())


@pytest.mark.parametrize("what", ["record", "opening", "snapshot", "missing segment"])
def test_the_directory_is_set_aside(
    directory: Path, what: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """For any damage, the files move into a folder inside the directory, and the server starts."""
    match what:
        case "record":
            flip(journals(directory)[-2])
        case "opening":
            flip(journals(directory)[0], 10)
        case "snapshot":
            flip(directory / snapshot_name(MARK), -1)
        case _:
            journals(directory)[1].unlink()
    before = content(directory)
    assert main(["replace", str(directory), "--yes"]) == 0
    assert "Done: " in capsys.readouterr().out
    assert before == content(directory / "damaged-1")
    assert {} == content(directory)
    assert [directory] == list(directory.parent.iterdir())
    assert main(["replace", str(directory), "--yes"]) == 1
    assert "has no journal" in capsys.readouterr().err
    files = open_files(directory)
    assert 0 == files.load()[0].entries.last
    files.close()


def test_a_sound_directory_is_left_alone(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A mistyped command must not discard an intact directory."""
    before = content(directory)
    assert main(["replace", str(directory), "--yes"]) == 1
    assert "nothing is wrong" in capsys.readouterr().err
    assert before == content(directory)


def test_a_directory_in_use_and_older_damage_are_left_alone(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The running server, and the older damage, are left as they are."""
    files = open_files(directory)
    files.load()
    assert main(["replace", str(directory), "--yes"]) == 1
    assert "a server runs on" in capsys.readouterr().err
    files.close()
    flip(journals(directory)[0], 10)
    (directory / "damaged-1").mkdir()
    before = content(directory)
    assert main(["replace", str(directory), "--yes"]) == 0
    assert before == content(directory / "damaged-2")
