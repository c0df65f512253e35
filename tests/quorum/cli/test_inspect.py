"""`quorum inspect`: what is in a data directory."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

import quorum
from quorum._cli.app import main
from quorum._core.effects import Trim
from quorum._core.messages import Members, SnapshotMark
from quorum.storage._disk import RealDisk
from quorum.storage._journal_files import JournalFiles, Layout
from quorum.storage._record_format import read_record
from quorum.storage._replay import LogMetadata
from quorum.testing._storages import entries, write

MARK = SnapshotMark(2, 1, 10, Members(("n1", "n2")))


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A data directory with a trimmed journal and a snapshot."""
    boot = SnapshotMark(members=MARK.members)
    files = JournalFiles(Layout(tmp_path, "n1", "blue"), LogMetadata(mark=boot), RealDisk())
    files.load()
    files.persist([write(entries(1, 1, 1, 1, 2), term=2, vote="n2")])
    files.save_snapshot(MARK, (b"state",))
    files.trim(Trim(MARK, 2, 1))
    files.close()
    return tmp_path


def content(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_an_intact_directory_is_described(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Segments, snapshots, hard state and the log are printed, and nothing is changed."""
    before = content(directory)

    assert main(["inspect", str(directory), "--records"]) == 0
    printed = capsys.readouterr().out
    assert "journal-0000000001: " in printed
    assert "records 1 to 3" in printed
    assert "entries 1 to 4, terms up to 2" in printed
    assert "trim to 2, active snapshot 2" in printed
    assert "server 'n1' of cluster 'blue': term 2, vote n2, log 2 to 4" in printed
    assert "snapshot-00000000000000000002-00000000000000000001: 5 bytes, voters n1, n2" in printed
    assert printed.splitlines()[-1] == "ok: 3 records, 3 entries"
    assert before == content(directory)


def test_damage_is_described(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The output names the file and offset of the damage, and the exit status shows it."""
    path = directory / "journal-0000000001"
    data = bytearray(path.read_bytes())
    first = read_record(bytes(data), 0)
    assert first is not None
    data[first.stop + 45] ^= 1
    path.write_bytes(bytes(data))

    assert main(["inspect", str(directory)]) == 1
    assert "damaged: journal-0000000001 is damaged at byte" in capsys.readouterr().out


def test_an_empty_directory_is_not_called_damaged(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """An operator who has named the wrong folder must not believe that data was lost."""
    assert main(["inspect", str(tmp_path)]) == 1
    assert capsys.readouterr().out.startswith(f"refused: {tmp_path} has no journal")


def test_a_torn_write_is_not_corruption(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The torn write is reported, and a server can start."""
    path = directory / "journal-0000000001"
    data = bytearray(path.read_bytes())
    end = len(data.rstrip(b"\0"))
    data[end : end + 10] = b"\x55" * 10
    path.write_bytes(bytes(data))

    assert main(["inspect", str(directory)]) == 0
    assert "a torn write of 10 bytes at the end" in capsys.readouterr().out


def test_damaged_segment_headers_and_snapshots_are_described(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The output names whichever file is damaged."""
    for path in directory.iterdir():
        path.write_bytes(path.read_bytes()[:-1][:60])

    assert main(["inspect", str(directory)]) == 1
    printed = capsys.readouterr().out
    assert "journal-0000000001: 60 bytes, does not begin with a whole record" in printed
    assert "00000000000000000001: damaged: it has 60 bytes" in printed


@pytest.mark.parametrize(("index", "status"), [(2, 1), (3, 0)])
def test_a_damaged_snapshot_decides_the_status_if_it_is_active(
    directory: Path, index: int, status: int
) -> None:
    """The status says whether a server could start, which ignores other snapshots."""
    data = bytearray((directory / f"snapshot-{2:020}-{1:020}").read_bytes())
    data[-1] ^= 1
    (directory / f"snapshot-{index:020}-{1:020}").write_bytes(data)

    assert main(["inspect", str(directory)]) == status


def test_a_missing_snapshot_is_described(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """An active snapshot that is gone is damage."""
    (directory / "snapshot-00000000000000000002-00000000000000000001").unlink()

    assert main(["inspect", str(directory)]) == 1
    assert "which is active, is missing" in capsys.readouterr().out


def test_concurrent_compaction_is_not_reported_as_corruption(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A running server replaces a snapshot while the directory is inspected."""

    class Busy(RealDisk):
        reads = 0

        def read(self, path: Path) -> bytes:
            Busy.reads += 1
            if Busy.reads == 1:
                newer = SnapshotMark(3, 1, 20, MARK.members)
                files = JournalFiles(Layout(directory, "n1", "blue"), LogMetadata(), RealDisk())
                files.load()
                files.save_snapshot(newer, (b"state",))
                files.trim(Trim(newer, 4, 1))
                files.close()
            return super().read(path)

    monkeypatch.setattr("quorum._cli.inspect.RealDisk", Busy)
    assert main(["inspect", str(directory)]) == 0


def test_an_unreadable_directory_is_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A directory that cannot be read gives a sentence, not a traceback."""
    assert main(["inspect", str(tmp_path / "nowhere")]) == 2
    assert "cannot be read" in capsys.readouterr().out


@pytest.mark.long
@pytest.mark.skipif(sys.platform == "win32", reason="Windows reports a closed pipe differently")
def test_a_reader_that_has_exited_causes_no_traceback(directory: Path) -> None:
    """As in `quorum inspect DIRECTORY | head`."""
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as output:
        command = [sys.executable, "-m", "quorum", "inspect", str(directory)]
        done = subprocess.run(command, stdout=output, stderr=subprocess.PIPE, check=False)

    assert (done.returncode, done.stderr) == (1, b"")


@pytest.mark.long
def test_inspect_has_help_text() -> None:
    """`--help` says what it is for."""
    command = [sys.executable, "-m", "quorum", "inspect", "--help"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)

    assert "Changes nothing" in done.stdout


@dataclass
class Accounts(quorum.Guarded):
    def _allows(self, call: quorum.Call) -> bool:
        return True

    @quorum.command
    def sign_up(self, name: str, details: dict[str, str], photo: bytes = b"") -> None:
        """Do nothing."""


@pytest.fixture
def accounts(tmp_path: Path) -> Path:
    """The directory of a server that has logged a call, a batch of two, and another call."""

    async def write() -> None:
        config = quorum.Config(campaign_at_start=True)
        async with quorum.serve(Accounts(), data_dir=tmp_path, raft=config) as replica:
            caller: Any = replica.with_token("hunter2")
            sign_up = partial(caller.do, Accounts.sign_up)
            await sign_up("ann", {"api_token": "hunter2"}, b"hunter2" * 100)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(sign_up, "bob", {})
                nursery.start_soon(sign_up, "bob", {})
            await sign_up("cyril", {})

    trio.run(write)
    return tmp_path


def test_the_calls_in_the_log_are_shown_without_tokens(accounts, capsys):
    def shown(*options):
        assert main(["inspect", str(accounts), *options]) == 0
        return capsys.readouterr().out

    before = content(accounts)
    *_, ann, bob, other, cyril = json.loads(shown("--json"))
    hidden = {"details": {"api_token": "<hidden>"}, "photo": "<700 bytes>"}
    assert {"name": "ann", **hidden} == ann["arguments"]
    assert [bob, other] == json.loads(shown("--json", f"--calls={bob['index']}:{other['index']}"))
    line = (
        f"{cyril['index']}  {cyril['time']:.3f} s  sign_up(name='cyril', details={{}}, photo=b'')"
    )
    assert f"{line}\n" == shown("--calls", "1")
    assert "hunter2" not in (everything := shown("--calls", ":"))
    assert quorum.caller_of("hunter2") not in everything
    assert "library version" not in everything
    assert before == content(accounts)


def test_calls_are_shown_up_to_the_damage(accounts, capsys):
    path = accounts / "journal-0000000001"
    path.write_bytes(path.read_bytes().replace(b"bob", b"bib"))

    assert main(["inspect", str(accounts), "--calls"]) == 1
    printed, errors = capsys.readouterr()
    assert "name='ann'" in printed.splitlines()[-1]
    assert "journal-0000000001 is damaged at byte" in errors


def test_entries_that_are_not_calls_are_shown_by_size(directory, capsys):
    assert main(["inspect", str(directory), "--calls"]) == 0
    assert 4 == capsys.readouterr().out.count("<opaque>(bytes=")
