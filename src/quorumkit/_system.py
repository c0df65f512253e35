"""The differences between Linux, macOS and Windows: files, sockets, processes and signals.

No other module checks the platform, unless it is entirely platform-specific.
"""

from __future__ import annotations

import errno
import os
import select
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from io import FileIO
from math import isclose
from pathlib import Path
from threading import TIMEOUT_MAX, Lock, current_thread, main_thread
from time import monotonic
from typing import Final, Generic, TypeVar
from weakref import WeakSet

import trio

try:
    import fcntl
except ImportError:  # Windows
    fcntl = None  # type: ignore[assignment]

T = TypeVar("T")

IS_WINDOWS: Final = sys.platform == "win32"


def signals_named(*names: str) -> tuple[signal.Signals, ...]:
    """Return the subset of these signals that the system supports."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


STOP_SIGNALS: Final = signals_named("SIGINT", "SIGTERM", "SIGBREAK")
"""The signals that ask a program to stop. On Windows other programs can send only Ctrl-Break."""
RELOAD_SIGNALS: Final = signals_named("SIGHUP")
"""The signal that asks a daemon to reload its settings, if the platform has one."""
SUSPEND_SIGNALS: Final = signals_named("SIGTSTP", "SIGTTIN", "SIGTTOU")
"""The signals with which a terminal suspends a job."""
_OWN_SIGNALS: Final = signals_named(
    "SIGKILL", "SIGSTOP", "SIGABRT", "SIGBUS", "SIGFPE", "SIGILL", "SIGSEGV", "SIGSYS", "SIGTRAP",
    "SIGCHLD", "SIGPIPE", "SIGXCPU", "SIGXFSZ", "SIGPROF", "SIGVTALRM",
)  # fmt: skip
"""Signals that cannot be caught, or that concern a process's own faults, children and timers."""

PORT_TAKEN: Final = (errno.EADDRINUSE, errno.EACCES) if IS_WINDOWS else (errno.EADDRINUSE,)
"""The errors of `bind` after which another port may work. Windows reserves ranges of ports."""
DATAGRAM_BYTES_MAX: Final = 65_535
"""No UDP datagram is larger."""

NEW_PROCESS_GROUP: Final = 0x200 if IS_WINDOWS else 0
"""The `creationflags` that keep Ctrl-C from a child on Windows, like `start_new_session`."""

_INTERRUPT_SECONDS: Final = 0.1
"""The longest time for which a waiting thread overlooks Ctrl-C on Windows."""
_WINSOCK_ERRORS: Final = range(10_000, 12_000)
_SEEK_LOCK: Final = Lock()
"""Makes a seek and the following read or write one step, on a system without `pread`."""

DEFAULT_SWITCH_SECONDS: Final = 0.005
SWITCH_SECONDS: Final = 0.0002

_SHORT_INTERVAL_USERS: Final[list[None]] = []
"""One item for each server that uses the shortened interval. Any thread may change a list."""


def switch_threads_often() -> None:
    """Shorten the GIL switch interval, so that CPU-bound threads barely delay the event loop.

    While a thread is busy, for example with a snapshot, the loop waits up to one switch interval
    for the GIL after each system call. The setting is process-wide, so only our own programs change
    it permanently.
    """
    sys.setswitchinterval(SWITCH_SECONDS)


@contextmanager
def short_switch_interval() -> Iterator[None]:
    """Shorten the interval for a server outside the main thread, unless the application set one."""
    is_default = isclose(sys.getswitchinterval(), DEFAULT_SWITCH_SECONDS)
    if current_thread() is main_thread() or not (is_default or _SHORT_INTERVAL_USERS):
        yield
        return
    _SHORT_INTERVAL_USERS.append(None)
    if is_default:
        switch_threads_often()
    try:
        yield
    finally:
        _SHORT_INTERVAL_USERS.pop()
        if not _SHORT_INTERVAL_USERS and isclose(sys.getswitchinterval(), SWITCH_SECONDS):
            sys.setswitchinterval(DEFAULT_SWITCH_SECONDS)


def describe_errno(number: int) -> str:
    """Like `os.strerror`, but also handles Windows socket errors."""
    if sys.platform == "win32" and number in _WINSOCK_ERRORS:
        import ctypes  # noqa: PLC0415

        return ctypes.FormatError(number).rstrip(".")
    return os.strerror(number)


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

        generic_read = 1 << 31
        generic_write = 1 << 30
        share_all = 7
        normal = 0x80
        create_always = 2
        open_existing = 3
        open_always = 4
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
    with _SEEK_LOCK:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)


def read_at(descriptor: int, size: int, offset: int) -> bytes:
    """Read at most `size` bytes at an offset. Several threads may read one file."""
    if hasattr(os, "pread"):
        return os.pread(descriptor, size, offset)
    with _SEEK_LOCK:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, size)


def sync_file(descriptor: int) -> None:
    """Flush a file's data and size to disk, so that they survive a power failure.

    On macOS, a plain `fsync` is not enough: it leaves the data in the drive's cache (see its manual
    page).
    """
    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        _sync_drive(descriptor, full_sync)
    else:
        getattr(os, "fdatasync", os.fsync)(descriptor)


def sync_directory(directory: Path) -> None:
    """Flush a directory's entries to disk, so that they survive a power failure.

    Windows cannot open a directory for this. NTFS journals such changes and flushes its journal
    with the next sync of any file.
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
    """Sync with `F_FULLFSYNC`, or with `fsync` if the file system does not support that.

    Any other error is raised, because data may have been lost.
    """
    try:
        fcntl.fcntl(descriptor, full_sync)
    except OSError as error:
        if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
            raise
        os.fsync(descriptor)


def lock_file(path: Path) -> ExitStack:
    """Lock a file, which is created if needed, until the result is closed or the process exits.

    A forked child does not keep the lock.

    Raises:
        BlockingIOError: it is locked already, by this process or another one.
        OSError: it cannot be opened.

    """
    with ExitStack() as held:
        if fcntl is not None:
            file = held.enter_context(FileIO(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "r+"))
            close_in_children(file)
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        else:
            import filelock  # noqa: PLC0415 - it is installed only on Windows

            try:
                held.enter_context(filelock.FileLock(path, timeout=0, thread_local=False))
            except filelock.Timeout:
                raise BlockingIOError(errno.EAGAIN, "the file is locked", str(path)) from None
        return held.pop_all()


# Sockets.


def open_socket(family: socket.AddressFamily, kind: socket.SocketKind) -> socket.socket:
    """Return an unbound socket that is closed in forked children. IPv6 sockets are dual-stack.

    macOS rejects a datagram that exceeds the send buffer, which is 9,216 bytes by default.
    """
    opened = socket.socket(family, kind)
    close_in_children(opened)
    if family == socket.AF_INET6:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    # On Windows, this option would let two processes share the port.
    if not IS_WINDOWS and kind == socket.SOCK_STREAM:
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    send_buffer = (socket.SOL_SOCKET, socket.SO_SNDBUF)
    if kind == socket.SOCK_DGRAM and opened.getsockopt(*send_buffer) < DATAGRAM_BYTES_MAX:
        opened.setsockopt(*send_buffer, DATAGRAM_BYTES_MAX)
    return opened


def keep_alive(stream: trio.SocketStream) -> None:
    """Make the kernel notice within about 30 seconds that a peer has vanished.

    The last option, in milliseconds, covers connections with unacknowledged data, on which the
    kernel sends no keepalive probes. Only Linux has it.
    """
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        ("TCP_KEEPIDLE", 10),
        ("TCP_KEEPALIVE", 10),  # its name on macOS
        ("TCP_KEEPINTVL", 5),
        ("TCP_KEEPCNT", 4),
        ("TCP_USER_TIMEOUT", 30_000),
    ):
        if hasattr(socket, option):
            with suppress(OSError):  # the system may be older than Python's list of options
                stream.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)


_close_after_fork: WeakSet[socket.socket | trio.socket.SocketType | FileIO] = WeakSet()


def close_in_children(held: object) -> None:
    """Close a socket, a TCP stream or listener, or a file in forked children; ignore other objects.

    So a connection, a port or a lock is released when this process dies, even if a child lives on.
    """
    if isinstance(held, trio.SocketStream | trio.SocketListener):
        _close_after_fork.add(held.socket)
    elif isinstance(held, socket.socket | FileIO):
        _close_after_fork.add(held)


def _close_inherited() -> None:
    for resource in _close_after_fork:
        with suppress(OSError):  # it is closed already
            if isinstance(resource, FileIO):
                resource.close()
            else:
                os.close(resource.detach())  # trio's `close` would change the parent's epoll set


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited)


def wait_for_sockets(
    to_read: list[socket.socket], to_write: list[socket.socket], seconds: float
) -> None:
    """Wait at most this long until a socket is ready, or closed. Ctrl-C interrupts the wait.

    `to_read` includes `to_write`.
    Outside Windows, `select` cannot be used in a process that has more than 1,024 open files.
    """
    if not hasattr(select, "poll"):
        with suppress(ValueError, OSError):  # another thread has closed one of the sockets
            select.select(to_read, to_write, [], min(seconds, _INTERRUPT_SECONDS))
        return
    poll = select.poll()
    for sock in to_read:
        if (descriptor := sock.fileno()) < 0:
            return
        poll.register(descriptor, select.POLLIN | (select.POLLOUT if sock in to_write else 0))
    poll.poll(seconds * 1000)


# Processes and threads.


class PerProcess(Generic[T]):
    """A value that each process makes for itself, at its first use.

    It does not rely on `os.register_at_fork`, because a program that forks in C, like uWSGI, does
    not call those hooks.
    """

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._values: dict[int, T] = {}

    def get(self) -> T:
        """Return the value of this process. Any thread may call this."""
        process = os.getpid()
        if process not in self._values:
            self._values.setdefault(process, self._make())
        return self._values[process]


def is_uwsgi_master() -> bool:
    """Return whether this is the process from which uWSGI forks its workers.

    uWSGI forks without taking the GIL. If another thread holds the GIL at that moment, the worker
    waits for it forever, before any Python code runs. So no background thread should run in this
    process.
    """
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    return worker_id is not None and worker_id() == 0


def acquire(lock: Lock, seconds: float) -> bool:
    """Wait at most this long for a lock; return whether it was acquired. Ctrl-C interrupts.

    On Windows a signal does not wake a thread that waits for a lock, so it waits in short steps.
    """
    if IS_WINDOWS:
        deadline = monotonic() + seconds
        while (seconds := deadline - monotonic()) > _INTERRUPT_SECONDS:
            if lock.acquire(timeout=_INTERRUPT_SECONDS):
                return True
    return lock.acquire() if seconds > TIMEOUT_MAX else lock.acquire(timeout=max(0.0, seconds))


def is_plain_python() -> bool:
    """Return whether `sys.executable` can run a script, unlike a bundle or an embedding program."""
    return Path(sys.executable or "").name.lower().startswith("py") and not hasattr(sys, "frozen")


def forwardable_signals() -> list[int]:
    """Return the signals that a wrapper can pass on to its child."""
    numbers = signal.valid_signals().difference(_OWN_SIGNALS)
    # Python cannot restore a handler that native code has installed, as a profiler may.
    return [number for number in numbers if signal.getsignal(number) is not None]


def suspend(number: int) -> None:
    """Let one of `SUSPEND_SIGNALS` suspend this process despite its handler, until SIGCONT."""
    handler = signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    signal.signal(number, handler)


def end_with_parent() -> Callable[[], object] | None:
    """Return a `preexec_fn` after which a child gets SIGTERM when this thread dies; Linux only."""
    if sys.platform != "linux":
        return None
    import ctypes  # noqa: PLC0415

    pr_set_pdeathsig = 1
    return partial(ctypes.CDLL(None).prctl, pr_set_pdeathsig, ctypes.c_ulong(signal.SIGTERM))


def end_process_group(pid: int, *, force: bool) -> None:
    """Send SIGTERM, or SIGKILL with `force`, to the process group led by `pid`.

    Windows has neither signal, so it terminates just that process, immediately. It is not an error
    if the process has already exited.
    """
    if hasattr(os, "killpg"):
        with suppress(ProcessLookupError, PermissionError):  # macOS: all of them are zombies
            os.killpg(pid, signal.SIGKILL if force else signal.SIGTERM)
    else:
        with suppress(OSError):
            os.kill(pid, signal.SIGTERM)


def require_trio(package: str) -> None:
    """Raise `RuntimeError` outside trio, and name the modules for asyncio and for threads."""
    if not trio.lowlevel.in_trio_run():
        raise RuntimeError(
            f"this function of `{package}` runs only in trio. With asyncio import it from "
            f"`{package}.aio`, and without an event loop from `{package}.blocking`"
        )


def explain_failed_start(error: BaseException) -> BaseException:
    """Return the error to raise if trio could not start in a background thread.

    Under mod_wsgi `signal.signal` does nothing, so trio mistakes any thread for the main thread.
    """
    if "mod_wsgi" in sys.modules and isinstance(error, trio.TrioInternalError):
        return RuntimeError(
            "the background thread cannot start under this configuration of mod_wsgi: set "
            "`WSGIRestrictSignal Off` and `WSGIApplicationGroup %{GLOBAL}`, and restart Apache"
        )
    return error


def require_real_threads() -> None:
    """Raise `RuntimeError` if gevent or eventlet has monkey-patched modules that trio needs."""
    for library, module, is_patched, parts in (
        ("gevent", "gevent.monkey", "is_module_patched", ("select", "socket", "threading")),
        ("eventlet", "eventlet.patcher", "is_monkey_patched", ("select", "socket", "thread")),
    ):
        if module in sys.modules and any(map(getattr(sys.modules[module], is_patched), parts)):
            raise RuntimeError(
                f"{library} has patched this process, and trio cannot run in it. Use real threads, "
                "such as gunicorn's `--worker-class gthread`, or reach a catalog agent through its "
                "HTTP API"
            )


def allow_open_files(wanted: int) -> int:
    """Raise the process's open file limit if necessary; return how many of `wanted` fit."""
    if sys.platform == "win32":  # it has no such limit for sockets
        return wanted
    import resource  # noqa: PLC0415 - Windows lacks it

    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    files, allowed = (wanted if it == resource.RLIM_INFINITY else min(it, wanted) for it in limits)
    if sys.platform == "darwin":
        allowed = min(allowed, 10_240)  # OPEN_MAX; it may refuse more, whatever the hard limit is
    if files < allowed:
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, limits[1]))
            return allowed
    return files


def temporary_root() -> Path:
    """Return the directory for temporary files: the usual one, or else Linux's `/dev/shm`.

    A container with a read-only root can write only to the latter, which is in memory and often
    limited to 64 MiB. Raises `FileNotFoundError` if neither is writable.
    """
    import tempfile  # noqa: PLC0415 - most programs never need it

    try:
        return Path(tempfile.gettempdir())
    except FileNotFoundError:
        memory = Path("/dev/shm")  # noqa: S108 - callers create their files with `tempfile`
        if not os.access(memory, os.W_OK):
            raise
        return memory
