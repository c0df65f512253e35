"""Writes `0.5.tar.xz`. Run it with the Python of release 0.5, in this folder.

The archive has a backup, and the directory of a server that was stopped cleanly. Its last
checkpoint was taken within a large commit, and has changed pages of its own.
"""

import os
import sqlite3
import tarfile
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import cbor2

import quorum_sqlite
from quorum._cli.app import main
from quorumkit import free_ports

ADDRESS = f"127.0.0.1:{free_ports(1)[0]}"
os.environ["QUORUM_RAFT_SNAPSHOT_BYTES"] = "1500000"

with TemporaryDirectory() as top:
    data, backup = Path(top, "data"), Path(top, "backup")
    with (
        quorum_sqlite.serve(directory=data, name="ann", members={"ann": ADDRESS}),
        closing(sqlite3.connect(data, timeout=60)) as db,
    ):
        db.executescript(
            "CREATE TABLE t AS SELECT 'first' AS a;"
            "INSERT INTO t VALUES (printf('%.*c', 2000000, 'x')); INSERT INTO t VALUES ('last')"
        )
        assert main(["backup", "save", ADDRESS, str(backup)]) == 0
    header = cbor2.loads((data / "state" / "checkpoint").read_bytes()[30:])
    assert header["recent"]
    assert header["staged"]
    with tarfile.open("0.5.tar.xz", "w:xz") as archive:
        for path in (backup, *data.rglob("*")):
            if path.is_file():
                archive.add(path, path.relative_to(top))
