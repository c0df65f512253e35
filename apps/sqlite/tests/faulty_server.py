"""The command `quorum-sqlite`, after a list of the functions here that are to disturb it."""

from __future__ import annotations

import os
import resource
import shutil
import sys
import time
from collections import defaultdict, deque
from pathlib import Path
from threading import Event

from quorum._core import lease
from quorum.storage._disk import _RealFile
from quorum_sqlite import cli, frames, machine, pages, server, session, shared
from quorum_sqlite.machine import PageMachine
from quorum_sqlite.writer import Writer

patch = setattr


def is_switched_on(name: str) -> bool:
    """Return whether the test has put a file of this name beside the server's directory."""
    (directory,) = (word.partition("=")[2] for word in sys.argv if word.startswith("--data-dir="))
    return Path(directory).with_name(name).exists()


def short_waits() -> None:
    patch(session, "COMMIT_SECONDS_MAX", 2)


def short_work_timeout() -> None:
    patch(server, "WORK_SECONDS_MAX", 1)


def long_work_timeout() -> None:
    patch(server, "WORK_SECONDS_MAX", 120)


def late_confirmations() -> None:
    """Take the turn back at once, as if each connection were paused after it has got it."""
    begin = session.Session._begin

    def begin_and_take_back(self, kind):
        time.sleep(session.GUESS_SECONDS)
        begin(self, kind)
        self._end_turn()

    patch(session.Session, "_begin", begin_and_take_back)


def long_stop_timeout() -> None:
    patch(server, "FINISH_SECONDS_MAX", 120)


def slow_writes() -> None:
    apply = PageMachine.apply

    def apply_slowly(self, entries):
        time.sleep(0.6 if is_switched_on("slow") else 0)
        return apply(self, entries)

    patch(PageMachine, "apply", apply_slowly)


def few_files() -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (160, 160))


def frequent_checkpoints() -> None:
    patch(machine, "RECENT_FRAMES_MAX", 50)
    patch(machine, "SMALL_PAGES_MAX", 300)
    patch(machine, "SMALL_PARTS_MAX", 2)
    patch(shared, "FRAMES_MAX", 200)


def stalled_checkpoints() -> None:
    """While the file `no-copy` is beside the directory, no frame is copied to the database file."""
    write = pages.PageFile.write_durably

    def wait_and_write(file, changed, count):
        while is_switched_on("no-copy"):
            time.sleep(0.01)
        write(file, changed, count)

    patch(pages.PageFile, "write_durably", wait_and_write)


def stalled_apply() -> None:
    """While the file `stalled` is beside the directory, entries are stored but not applied."""
    apply = PageMachine.apply

    def wait_and_apply(self, entries):
        while is_switched_on("stalled"):
            time.sleep(0.01)
        return apply(self, entries)

    patch(PageMachine, "apply", wait_and_apply)


def late_entries() -> None:
    """Send old entries again, as a slow network may deliver them."""
    send, sent = Writer.send, deque[bytes](maxlen=5)

    def send_twice(writer, propose):
        def propose_twice(entry):
            sent.append(entry)
            if len(sent) == sent.maxlen:
                propose(sent[0])
                sent.clear()
            return propose(entry)

        send(writer, propose_twice)

    patch(Writer, "send", send_twice)


def power_cuts() -> None:
    """Once the file `power-cut` is beside the directory, lose the next writes before their sync."""
    write = pages.PageFile.write_durably
    patch(machine, "RECENT_FRAMES_MAX", 3)

    def tear(file, changed, count):
        switch = file.path.parents[2] / "power-cut"
        if not switch.exists() or file.path.name == "incoming":
            return write(file, changed, count)
        switch.unlink()
        write(file, ((number, os.urandom(len(page))) for number, page in changed), count)
        return os._exit(9)

    patch(pages.PageFile, "write_durably", tear)


def volatile_log() -> None:
    """Keep the writes to the Raft log in memory until their sync, so that a kill loses them."""
    write_at, sync, unsynced = _RealFile.write_at, _RealFile.sync, defaultdict(list)

    def write_and_sync(file):
        for data, offset in unsynced.pop(file, ()):
            write_at(file, data, offset)
        sync(file)

    patch(_RealFile, "write_at", lambda file, data, at: unsynced[file].append((bytes(data), at)))
    patch(_RealFile, "sync", write_and_sync)


def full_disk() -> None:
    """While the file `full` is beside the directory, no page can be written to any file."""
    write_all = frames.write_all

    def fail(descriptor, data, offset):
        if is_switched_on("full"):
            raise OSError(28, "No space left on device")
        write_all(descriptor, data, offset)

    patch(frames, "write_all", fail)
    patch(shared, "write_all", fail)


def low_free_space() -> None:
    """While the file `tight` is beside the directory, the disk seems to have 25 MB free."""
    usage = shutil.disk_usage

    def tight_usage(path):
        return usage(path)._replace(free=25_000_000) if is_switched_on("tight") else usage(path)

    patch(shutil, "disk_usage", tight_usage)


# Broken rules, which the tests must detect.


def write_on_any_state() -> None:
    patch(PageMachine, "_is_current_state", lambda *_: True)
    patch(PageMachine, "_has_turn", lambda *_: True)  # it also stops most late writes


def commit_without_sync() -> None:
    sync = _RealFile.sync
    patch(_RealFile, "sync", lambda file: is_switched_on("no-sync") or sync(file))


def read_without_barrier() -> None:
    passed = Event()
    passed.set()
    patch(server._ReadBarriers, "request", lambda _: passed)


def commit_without_holders() -> None:
    patch(lease, "committable", lambda _, index: index)


def commit_during_older_leases() -> None:
    patch(lease, "await_older_leases", lambda _: None)


def lease_never_withdrawn() -> None:
    set_lease = shared.SharedPages.set_lease
    patch(shared.SharedPages, "set_lease", lambda self, end: end > 0 and set_lease(self, end))


def checkpoint_without_seal() -> None:
    seal = shared.SharedPages.seal
    patch(shared.SharedPages, "seal", lambda self: is_switched_on("no-seal") or seal(self))


def start_without_seal() -> None:
    patch(machine, "seal_leftover", lambda _: None)


if __name__ == "__main__":
    for fault in sys.argv[1].split():
        globals()[fault]()
    raise SystemExit(cli.main(sys.argv[2:]))
