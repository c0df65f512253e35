"""The differences between Linux, macOS and Windows: files, sockets, forks and signals.

No other module asks which system it runs on, unless its whole purpose belongs to one system.
"""

from __future__ import annotations

import errno
import os
import signal
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import Lock
from typing import Final

import trio

try:
    import fcntl
except ImportError:  # Windows
    fcntl = None  # type: ignore[assignment]

IS_WINDOWS: Final = sys.platform == "win32"

RELOAD_SIGNALS: Final = (signal.SIGHUP,) if hasattr(signal, "SIGHUP") else ()
"""The signal that asks a daemon to read its settings again, if the system has one."""

_SEEKING: Final = Lock()
"""Makes a seek and the following read or write one step, on a system without `pread`."""


# Files.


def open_file(path: Path, flags: int, mode: int = 0o600) -> int:
    """Open a binary file like `os.open`. It may be renamed or removed while it is open."""
    if sys.platform == "win32":
        return _open_shared(path, flags)
    return os.open(path, flags, mode)


if sys.platform == "win32":

    def _open_shared(path: Path, flags: int) -> int:
        """Open a file with `FILE_SHARE_DELETE`, which `os.open` does not offer."""
        import ctypes  # noqa: PLC0415
        import msvcrt  # noqa: PLC0415
        from ctypes.wintypes import DWORD, HANDLE, LPCWSTR, LPVOID  # noqa: PLC0415

        generic_read, generic_write, share_all, normal = 1 << 31, 1 << 30, 7, 0x80
        create_always, open_existing, open_always = 2, 3, 4
        access = generic_read | (generic_write if flags & (os.O_WRONLY | os.O_RDWR) else 0)
        creation = open_existing
        if flags & os.O_CREAT:
            creation = create_always if flags & os.O_TRUNC else open_always
        create = ctypes.WinDLL("kernel32", use_last_error=True).CreateFileW
        create.argtypes = (LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE)
        create.restype = HANDLE
        handle = create(str(path), access, share_all, None, creation, normal, None)
        if handle == HANDLE(-1).value:
            code = ctypes.get_last_error()
            raise OSError(None, ctypes.FormatError(code), str(path), code)
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)


def write_at(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    """Write at an offset; return how many bytes the system has taken."""
    if hasattr(os, "pwrite"):
        return os.pwrite(descriptor, data, offset)
    with _SEEKING:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)


def read_at(descriptor: int, size: int, offset: int) -> bytes:
    """Read at most `size` bytes at an offset. Several threads may read one file."""
    if hasattr(os, "pread"):
        return os.pread(descriptor, size, offset)
    with _SEEKING:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, size)


def sync_file(descriptor: int) -> None:
    """Return when the data and the size of a file would survive a power cut.

    On macOS `fsync` leaves the data in the cache of the drive; see its manual page.
    """
    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        _sync_drive(descriptor, full_sync)
    else:
        getattr(os, "fdatasync", os.fsync)(descriptor)


def sync_directory(directory: Path) -> None:
    """Return when all changes of names in a directory would survive a power cut.

    Windows cannot open a directory for this. NTFS logs such changes, and writes that log with the
    next sync of any file.
    """
    if IS_WINDOWS:
        return
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
            _sync_drive(descriptor, full_sync)
        else:
            os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _sync_drive(descriptor: int, full_sync: int) -> None:
    """Use `fsync` only on a file system without a full sync; any other error may mean a loss."""
    try:
        fcntl.fcntl(descriptor, full_sync)
    except OSError as error:
        if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
            raise
        os.fsync(descriptor)


def lock_file(path: Path) -> ExitStack:
    """Lock a file, which is created if needed, until the result is closed or the process ends.

    Raises:
        BlockingIOError: it is locked already, by this process or another one.
        OSError: it cannot be opened.

    """
    with ExitStack() as held:
        if fcntl is not None:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
            held.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        else:
            import filelock  # noqa: PLC0415 - it is installed only on Windows

            try:
                held.enter_context(filelock.FileLock(path, timeout=0, thread_local=False))
            except filelock.Timeout:
                raise BlockingIOError(errno.EAGAIN, "the file is locked", str(path)) from None
        return held.pop_all()


# Sockets.


def direct_socket(stream: trio.abc.Stream) -> trio.socket.SocketType | None:
    """Return the socket of a stream if `os.read` and `os.write` may use it, which saves tasks.

    They cannot with TLS, and on Windows, where a socket is no file.
    """
    return stream.socket if isinstance(stream, trio.SocketStream) and not IS_WINDOWS else None


# Processes and threads.


def register_at_fork(**handlers: Callable[[], object]) -> None:
    """See `os.register_at_fork`. A system without `fork` never calls the handlers."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(**handlers)


def end_process_group(pid: int, *, force: bool) -> None:
    """Send SIGTERM or SIGKILL to a process that leads a group, and to the rest of that group.

    Windows has neither, and ends this one process at once. It may have ended already.
    """
    if hasattr(os, "killpg"):
        with suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL if force else signal.SIGTERM)
    else:
        with suppress(OSError):
            os.kill(pid, signal.SIGTERM)


def memory_bytes() -> tuple[int, int]:
    """Return the total and the available memory of the machine; 0 if the system does not say."""

    def setting(name: str) -> int:
        return os.sysconf(name) if name in getattr(os, "sysconf_names", ()) else 0

    page = setting("SC_PAGE_SIZE")
    return page * setting("SC_PHYS_PAGES"), page * setting("SC_AVPHYS_PAGES")


def require_real_threads() -> None:
    """Raise `RuntimeError` if gevent has replaced the modules that trio runs on."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey and any(map(monkey.is_module_patched, ("select", "socket", "threading"))):
        raise RuntimeError(
            "gevent has patched this process, and trio cannot run in it; nothing was started. Use "
            "real threads, such as gunicorn's `--worker-class gthread`, or reach a catalog agent "
            "through its HTTP API"
        )
