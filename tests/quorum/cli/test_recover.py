"""`quorum recover`: the directory of a survivor before and after."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from quorum._cli.app import main
from quorum._core.effects import Trim
from quorum._core.messages import Entries, Kind, Members, SnapshotMark
from quorum._server.lifecycle.recovery import TERM_INCREMENT
from quorum.errors import CorruptJournal
from quorum.storage._disk import RealDisk
from quorum.storage._journal_files import JournalFiles, Layout
from quorum.storage._record_format import ChainEnd
from quorum.storage._recovery import chained_records
from quorum.storage._replay import LogMetadata
from quorum.storage._snapshot_file import snapshot_name
from quorum.testing._storages import entries, write

OLD = Members(("n1", "n2", "n3"), addresses=(("n1", "h1:1"), ("n2", "h2:2")))


def open_files(directory: Path) -> JournalFiles:
    return JournalFiles(
        Layout(directory, "n1", "blue"), LogMetadata(mark=SnapshotMark(members=OLD)), RealDisk()
    )


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A survivor's directory with entries 1 to 4, whose commit status is unknown."""
    place = tmp_path / "data"
    files = open_files(place)
    files.load()
    files.persist([write(entries(1, 1, 1, 1, 2), term=3, vote="n2")])
    files.close()
    return place


def content(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.glob("[js]*")}


def test_nothing_is_changed_without_yes(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The dry run says what is kept, what is lost, and who must never come back."""
    before = content(directory)

    assert main(["recover", str(directory), "--members", "n1"]) == 0
    printed = capsys.readouterr().out
    assert "server 'n1' of cluster 'blue': term 3, last entry 4 of term 2" in printed
    assert "active configuration, of entry 0: voters n1 at h1:1, n2 at h2:2, n3" in printed
    assert f"at entry 5 of term {3 + TERM_INCREMENT}: voters n1 at h1:1\n" in printed
    assert "Kept: everything up to entry 4" in printed
    assert "Never start again on their old disks: n2, n3." in printed
    assert "Nothing was changed" in printed
    assert before == content(directory)
    assert [directory] == list(directory.parent.iterdir())


def test_the_new_configuration_is_the_last_entry(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The log is kept, the term jumps ahead, and there is a copy inside the directory."""
    before = content(directory)

    assert main(["recover", str(directory), "--members", "n1=here:7,n9=there:8", "--yes"]) == 0
    assert before == content(directory / "before-recovery-1")
    assert [directory] == list(directory.parent.iterdir())
    files = open_files(directory)
    found, _ = files.load()
    files.close()
    assert (3 + TERM_INCREMENT, None) == (found.term, found.vote)
    assert entries(1, 1, 1, 1, 2) == found.entries.slice(1, 5)
    last = list(found.entries)[-1]
    assert (5, 3 + TERM_INCREMENT, Kind.MEMBERS) == (last.index, last.term, last.kind)
    members = Members(("n1", "n9"), addresses=(("n1", "here:7"), ("n9", "there:8")))
    assert members == Members.from_bytes(last.payload)
    assert main(["inspect", str(directory)]) == 0


def test_a_fully_compacted_log_is_recovered(tmp_path: Path) -> None:
    """The new entry takes the snapshot's timestamp. With a damaged snapshot, nothing is done."""
    place = tmp_path / "data"
    files = open_files(place)
    files.load()
    mark = SnapshotMark(4, 2, 40, OLD, 1)
    files.persist([write(entries(1, 1, 1, 1, 2), term=2)])
    files.save_snapshot(mark, (b"state",))
    files.trim(Trim(mark, 5, 2))
    files.close()
    snapshot = place / snapshot_name(mark)
    sound = snapshot.read_bytes()

    snapshot.write_bytes(sound[:-1] + b"?")
    assert main(["recover", str(place), "--members", "n1", "--yes"]) == 1
    snapshot.write_bytes(sound)
    assert main(["recover", str(place), "--members", "n1", "--yes"]) == 0
    files = open_files(place)
    found, _ = files.load()
    files.close()
    assert (mark, (5,), (40,)) == (found.mark, (found.entries.first,), found.entries.stamps)


def test_the_newest_configuration_in_the_log_is_printed(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """This includes a joint configuration, which the recovery replaces."""
    joint = Members(("n1", "n4"), outgoing=OLD.voters, learners=("n5",))
    files = open_files(directory)
    files.load()
    run = Entries(5, (3,), (50,), bytes([Kind.MEMBERS]), (joint.to_bytes(),))
    files.persist([write(run, term=3)])
    files.close()

    assert main(["recover", str(directory), "--members", "n1"]) == 0
    printed = capsys.readouterr().out
    assert "of entry 5: voters n1, n4; a change under way from n1, n2, n3; learners n5\n" in printed
    assert "old disks: n2, n3, n4, n5." in printed


def test_a_directory_in_use_is_refused(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A running server would continue with a journal that is not its own any more."""
    files = open_files(directory)
    files.load()
    before = content(directory)
    for options in ([], ["--yes"]):
        assert main(["recover", str(directory), "--members", "n1", *options]) == 1
        assert "a server runs on" in capsys.readouterr().err
    assert before == content(directory)
    files.close()


def test_members_without_the_survivor_are_refused(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Only the survivor has the data."""
    before = content(directory)
    assert main(["recover", str(directory), "--members", "n4,n5", "--yes"]) == 1
    assert "belongs to 'n1'" in capsys.readouterr().err
    assert before == content(directory)


def test_an_older_safety_copy_is_not_overwritten(directory: Path) -> None:
    """Each recovery has a copy of its own, and `--copy-to` needs a new folder."""
    recover = ["recover", str(directory), "--members", "n1", "--yes"]
    first = content(directory)
    assert main(recover) == 0
    second = content(directory)
    assert main([*recover, "--copy-to", str(directory / "before-recovery-1")]) == 1
    assert main(recover) == 0
    assert first == content(directory / "before-recovery-1")
    assert second == content(directory / "before-recovery-2")


def test_an_incomplete_copy_is_discarded(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a full disk nothing has changed, and the copy can go to another place."""
    recover = ["recover", str(directory), "--members", "n1", "--yes"]
    before, elsewhere = content(directory), directory.with_name("copy")

    def copy_some(source: Path, target: Path) -> None:
        target.touch()
        raise OSError("no space")

    with monkeypatch.context() as patch:
        patch.setattr(shutil, "copy", copy_some)
        assert main(recover) == 1
    assert main([*recover, "--copy-to", str(elsewhere)]) == 0
    assert before == content(elsewhere)
    assert [] == list(directory.glob("before-recovery*"))


def test_a_first_index_within_the_log_is_refused(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Indexes would be used twice, as after a recovery with a clock that is far behind."""
    assert main(["recover", str(directory), "--members", "n1", "--yes", "--first-index", "5"]) == 1
    assert "correct this machine's clock" in capsys.readouterr().err


def test_damage_is_refused(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A damaged journal is not made better by writing to it."""
    path = directory / "journal-0000000001"
    data = bytearray(path.read_bytes())
    data[10] ^= 1
    path.write_bytes(data)
    before = content(directory)
    assert main(["recover", str(directory), "--members", "n1", "--yes"]) == 1
    assert "is damaged" in capsys.readouterr().err
    assert before == content(directory)


@pytest.mark.parametrize("flaw", ["cut", "overtaken", "flipped bit"])
def test_a_journal_that_was_copied_while_it_grew_is_rescued(
    directory: Path, flaw: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """A tool stops at the size that it first saw, and may read zeros before later records."""
    with closing(open_files(directory)) as files:
        files.load()
        for index in (5, 6):
            files.persist([write(entries(index, 2), term=3, vote="n2")])
    path = directory / "journal-0000000001"
    data = bytearray(path.read_bytes())
    *_, lost, last = chained_records(bytes(data), 0, ChainEnd())
    match flaw:
        case "cut":
            del data[last.stop - 1 :]
        case "overtaken":
            data[lost.start : lost.stop] = bytes(lost.stop - lost.start)
        case "flipped bit":
            data[lost.stop - 2] ^= 1
    path.write_bytes(data)
    is_intact = flaw != "flipped bit"
    with pytest.raises(CorruptJournal) as refused:
        open_files(directory).load()
    assert (f"`quorum recover {directory} --members n1 --yes`" in str(refused.value)) == is_intact

    assert main(["recover", str(directory), "--members", "n1", "--yes"]) == (0 if is_intact else 1)
    assert ("Its journal breaks off" in capsys.readouterr().out) == is_intact
    if is_intact:
        with closing(open_files(directory)) as files:
            files.load()


def test_a_directory_without_a_journal_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """An empty directory stays empty, a missing one missing."""
    for place in (tmp_path, tmp_path / "missing"):
        assert main(["recover", str(place), "--members", "n1", "--yes"]) == 1
        assert "refused: " in capsys.readouterr().err
    assert [] == list(tmp_path.iterdir())


@pytest.mark.parametrize("members", ["", "n1,", "n1=", "n1=host", "n1=:1", "n1,n1"])
def test_invalid_members_are_a_usage_error(
    directory: Path, members: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """The error comes before the directory is read."""
    with pytest.raises(SystemExit, match="2"):
        main(["recover", str(directory), "--members", members])
    assert "--members" in capsys.readouterr().err
