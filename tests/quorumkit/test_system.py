"""The branches for macOS, Windows and green threads, with stand-ins for what those systems have."""

from __future__ import annotations

import _thread
import asyncio
import errno
import os
import signal
import socket
import subprocess
import sys
import threading
from datetime import UTC, datetime
from math import inf
from types import SimpleNamespace

import pytest

import catalog
import quorum
import rumor
from quorum import aio, blocking
from quorum._values import cattrs_types
from quorum._values.conversion import Form
from quorum.batteries import Counter
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage
from quorum.storage._disk import RealDisk
from quorum.testing import simulate
from quorumkit import _system as system
from quorumkit._durable_files import write_durably

LIKE_WINDOWS = """
import asyncio, filelock, os, pkgutil, select, signal, sys, tempfile, trio
from importlib import import_module
sys.modules["fcntl"] = None
del os.register_at_fork, os.fork, os.pread, os.pwrite, os.fdatasync, os.killpg, select.poll
del signal.SIGHUP, signal.SIGKILL, os.O_CLOEXEC, os.O_DIRECTORY
import quorumkit._system
quorumkit._system.IS_WINDOWS = True

for package in ("quorum", "rumor", "catalog"):
    for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
        if not module.name.endswith("__main__"):
            import_module(module.name)

from catalog import AgentConfig, Service, blocking
import signal
with tempfile.TemporaryDirectory() as data:
    config = AgentConfig("a", server=True, bootstrap_expect=1, bind="127.0.0.1:0", data_dir=data)
    with blocking.open_catalog(config) as agent, blocking.connect(agent.address) as client:
        client.register(Service("web", port=80))
        assert len(client.lookup("web").instances) == 1
"""


def like_macos(monkeypatch, error: int | None = None) -> list[str]:
    """Return a list that gets the name of each sync from now on."""
    if system.IS_WINDOWS:
        pytest.skip("Windows cannot open a directory, so it cannot stand in for macOS")
    syncs = []

    def fcntl(_descriptor, command):
        syncs.append(command)
        if error is not None:
            raise OSError(error, os.strerror(error))

    monkeypatch.setattr(system, "fcntl", SimpleNamespace(F_FULLFSYNC="full", fcntl=fcntl))
    monkeypatch.setattr(os, "fsync", lambda _: syncs.append("fsync"))
    return syncs


def test_macos_syncs_files_and_directories_to_the_drive(monkeypatch, tmp_path):
    """Its `fsync` would leave acknowledged writes in the cache of the drive."""
    syncs = like_macos(monkeypatch)
    file = RealDisk().create(tmp_path / "journal")
    file.sync()
    file.close()
    write_durably(tmp_path / "record", b"data")

    assert ["full"] * 3 == syncs


def test_a_durable_write_touches_no_other_file_and_leaves_nothing_after_an_error(tmp_path):
    """The folder may be a user's."""
    (tmp_path / "record.tmp").write_text("kept")
    (tmp_path / "folder").mkdir()
    write_durably(tmp_path / "record", b"data", shared=True)
    with pytest.raises((IsADirectoryError, PermissionError)):
        write_durably(tmp_path / "folder", b"data", shared=True)

    assert ["folder", "record", "record.tmp"] == sorted(path.name for path in tmp_path.iterdir())


def test_macos_uses_fsync_on_a_file_system_without_a_full_sync(monkeypatch, tmp_path):
    """Network file systems are such."""
    syncs = like_macos(monkeypatch, errno.ENOTSUP)
    system.sync_directory(tmp_path)

    assert ["full", "fsync"] == syncs


def test_a_failed_full_sync_is_an_error(monkeypatch, tmp_path):
    """A second sync could succeed although the data was lost."""
    like_macos(monkeypatch, errno.EIO)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        system.sync_directory(tmp_path)


def test_the_send_buffer_fits_the_largest_datagram_on_macos(monkeypatch):
    """`datagram_bytes_max` may be larger than the default of its send buffer."""

    class Small(socket.socket):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            self.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 9216)

    monkeypatch.setattr(socket, "socket", Small)
    with system.open_socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        assert udp.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) >= 65_507


@pytest.mark.parametrize("year", [1700, 1969, 2239])
def test_a_time_before_1970_is_read_on_windows(monkeypatch, year):
    """There `fromtimestamp` raises an `OSError` for it, which would stop the server."""
    form, moment = Form(datetime), datetime(year, 7, 20, 20, 17, 40, 999_999, tzinfo=UTC)
    plain = form.plain(moment)
    monkeypatch.setattr(cattrs_types, "datetime", None)

    assert moment == form.typed(plain)


def test_ctrl_c_ends_the_wait_for_a_lock_on_windows(monkeypatch):
    """Like a signal there, `interrupt_main` does not wake the thread."""
    monkeypatch.setattr(system, "IS_WINDOWS", True)
    lock, too_late = threading.Lock(), threading.Event()
    assert (True, False) == (system.acquire(lock, inf), system.acquire(lock, 0.15))

    def wait():
        threading.Timer(0.05, _thread.interrupt_main).start()
        system.acquire(lock, inf)

    def give_up():
        too_late.set()
        lock.release()

    rescue = threading.Timer(30, give_up)
    rescue.start()
    inherited = signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's `&` ignores it
    try:
        with pytest.raises(KeyboardInterrupt):
            wait()
    finally:
        signal.signal(signal.SIGINT, inherited)
        rescue.cancel()
    assert not too_late.is_set()


@pytest.mark.parametrize("has_flock", [True, False])
def test_a_file_has_one_lock_at_a_time(monkeypatch, tmp_path, has_flock):
    """It is free again when its holder closes it."""
    if not has_flock:
        monkeypatch.setattr(system, "fcntl", None)
    with system.lock_file(tmp_path / "lock"), pytest.raises(BlockingIOError):
        system.lock_file(tmp_path / "lock")
    system.lock_file(tmp_path / "lock").close()


def test_files_are_read_and_written_at_offsets_without_pread(monkeypatch, tmp_path):
    """Windows has only a position for each open file."""
    monkeypatch.delattr(os, "pread", raising=False)
    monkeypatch.delattr(os, "pwrite", raising=False)
    descriptor = system.open_file(tmp_path / "file", os.O_RDWR | os.O_CREAT)
    system.write_at(descriptor, b"def", 3)
    system.write_at(descriptor, b"abc", 0)

    assert b"cde" == system.read_at(descriptor, 3, 2)
    os.close(descriptor)


@pytest.mark.long
@pytest.mark.skipif(sys.platform == "win32", reason="there the names are missing anyway")
def test_all_modules_import_and_a_server_runs_without_unix_only_apis():
    """The server has a data directory, and its client uses TCP."""
    done = subprocess.run(
        [sys.executable, "-c", LIKE_WINDOWS], capture_output=True, text=True, check=False
    )
    assert 0 == done.returncode, done.stderr


@pytest.mark.parametrize(
    ("module", "predicate"),
    [("gevent.monkey", "is_module_patched"), ("eventlet.patcher", "is_monkey_patched")],
)
def test_green_threads_cause_an_error_that_names_the_remedy(monkeypatch, module, predicate):
    """Trio itself would fail with an `AttributeError` about `epoll`."""
    monkey = SimpleNamespace(**{predicate: lambda name: name == "select"})
    monkeypatch.setitem(sys.modules, module, monkey)
    words = f"{module.partition('.')[0]}.*gthread"
    storage, links = MemoryStorage(members=Members(voters=("a",))), MemoryNetwork().link("a")

    with (
        pytest.raises(RuntimeError, match=words),
        blocking.open_replica("a", Counter(), storage=storage, links=links),
    ):
        pass
    with pytest.raises(RuntimeError, match=words):
        simulate(Counter, workload=lambda client: client.replica.do(Counter.add, 1))


def test_monkey_patching_after_open_makes_later_calls_fail(monkeypatch):
    """Otherwise they would wait for ever: the trio thread freezes when it starts a thread."""
    monkey = SimpleNamespace(is_module_patched=lambda _: True)
    storage, links = MemoryStorage(members=Members(voters=("a",))), MemoryNetwork().link("a")

    with (
        blocking.open_replica("a", Counter(), storage=storage, links=links) as counter,
        monkeypatch.context() as patch,
    ):
        patch.setitem(sys.modules, "gevent.monkey", monkey)
        with pytest.raises(RuntimeError, match="gevent"):
            counter.do(Counter.add, 1)
        with pytest.raises(RuntimeError, match="gevent"):
            asyncio.run(aio.connect("127.0.0.1:1").open())


def test_the_trio_api_points_asyncio_callers_to_the_aio_module():
    """Trio itself would say "must be called from async context", or raise an `AttributeError`."""
    storage, links = MemoryStorage(members=Members(voters=("a",))), MemoryNetwork().link("a")

    async def main():
        for package, manager in (
            ("quorum", quorum.lowlevel.open_replica("a", Counter(), storage=storage, links=links)),
            ("quorum", quorum.connect("127.0.0.1:1")),
            ("rumor", rumor.open_agent("a")),
            ("catalog", catalog.open_catalog(catalog.AgentConfig.dev())),
            ("catalog", catalog.open_replica(catalog.AgentConfig.dev(), Counter())),
            ("catalog", catalog.connect("127.0.0.1:1")),
        ):
            with pytest.raises(RuntimeError, match=f"from `{package}.aio`"):
                async with manager:
                    pass

    asyncio.run(main())
