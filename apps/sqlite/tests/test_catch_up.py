"""A server catches up over an unstable link."""

from __future__ import annotations

import sqlite3
from contextlib import suppress

import pytest

from apps.sqlite.tests.cluster import Cluster, wait_until


@pytest.mark.long
def test_an_interrupted_export_resumes_under_writes(tmp_path, monkeypatch, capfd):
    """Each connection carries less than a tenth of the database."""
    monkeypatch.setenv("QUORUM_RAFT_TAIL_ENTRIES", "0")
    monkeypatch.setenv("QUORUM_RAFT_SNAPSHOT_BYTES", "500000")

    def write_and_check():
        db.execute("INSERT INTO files VALUES (randomblob(100))")
        with suppress(sqlite3.OperationalError):
            return cluster.connect("cem", timeout=0).execute("SELECT 1 FROM files").fetchall()

    with Cluster(tmp_path, relays=True) as cluster:
        db = cluster.connect("ann")
        db.execute("CREATE TABLE files (data)")
        cluster.kill("cem")
        for _ in range(20):
            db.execute("INSERT INTO files VALUES (randomblob(200000))")
        cluster.connection_bytes_max["cem"] = 350_000
        cluster.start("cem")
        wait_until(write_and_check)

        cluster.assert_equal()
    assert capfd.readouterr().err.count("could not give the snapshot") >= 10
