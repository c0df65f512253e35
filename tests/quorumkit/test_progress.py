"""A long command says how far it has got."""

from __future__ import annotations

import sys
from queue import SimpleQueue
from types import SimpleNamespace

import trio

from quorumkit import _progress as progress
from quorumkit._progress import note_progress, show_progress


def test_the_latest_progress_is_printed_periodically(monkeypatch):
    lines = SimpleQueue[str]()
    monkeypatch.setattr(sys, "stderr", SimpleNamespace(write=lines.put))
    monkeypatch.setattr(progress, "INTERVAL_SECONDS", 0.001)

    async def work():
        note_progress("copying", 3_000_000, 8_000_000)

    with show_progress():
        trio.run(work)
        while not lines.get(timeout=60).endswith(" s] copying: 3 of 8 MB\n"):
            pass


def test_short_operations_and_library_calls_print_no_progress(monkeypatch, capsys):
    """Any output would make cron send mail."""
    monkeypatch.setattr(progress, "INTERVAL_SECONDS", 600)
    note_progress("copying")
    with show_progress():
        note_progress("copying")
    assert capsys.readouterr().err == ""
