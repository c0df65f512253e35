"""Delays the IP packets between hosts, and replaces their programs' syncs with a fixed pause.

Both work on unmodified programs, so all systems get the same network and the same disks. Packets
pass through TUN devices, because many kernels lack netem, and a TCP proxy would not delay the
handshake. Syncs are intercepted as seccomp_unotify(2) describes; real ones would queue on the
single disk that the hosts share.
"""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import sched
import select
import struct
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from benchmarks import hosts
from benchmarks.hosts import Host

if sys.platform != "win32":
    import fcntl

PACKET_BYTES_MAX: Final = 1500
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
SECCOMP_IOCTL_NOTIF_RECV, SECCOMP_IOCTL_NOTIF_SEND = 0xC0502100, 0xC0182101
SYSTEM_CALLS: Final = {"x86_64": (317, 74, 75), "aarch64": (277, 82, 83)}
"""The numbers of seccomp, fsync and fdatasync."""


def obstacle() -> str:
    """Return why this machine cannot delay packets and syncs; empty if it can."""
    if problem := hosts.obstacle():
        return problem
    command = [*hosts.ISOLATED, sys.executable, "-m", __name__]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.stderr.strip().rpartition("\n")[2] if done.returncode else ""


class Delays:
    """Holds back packets and syncs in a thread, which runs until the program exits."""

    def __init__(self) -> None:
        self._timers = sched.scheduler(delayfunc=lambda _: None)  # `select` does the waiting
        self._readers: dict[int, Callable[[], None]] = {}

    def link(self, first: Host, second: Host, round_trip: float) -> None:
        """Route the packets between two hosts over a link with this round-trip time in seconds."""
        ends = _route_to_device(first, second), _route_to_device(second, first)
        for source, target in (ends, ends[::-1]):
            self._readers[source] = partial(self._delay_packet, source, target, round_trip / 2)

    def replace_syncs(self, seconds: float) -> None:
        """Turn each sync into a pause, in all threads and processes that start from now on."""
        listener = _intercept_syncs()
        self._readers[listener] = partial(self._delay_sync, listener, seconds)

    def start(self) -> None:
        """Start the thread, after all links have been added."""
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        with suppress(PermissionError):  # a real network does not wait for a busy processor
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), -10)
        while True:
            with suppress(FileNotFoundError):  # a signal has interrupted the sync
                timeout = self._timers.run(blocking=False)
                # Unlike epoll, select does not round its timeout up to a millisecond.
                for descriptor in select.select(list(self._readers), [], [], timeout)[0]:
                    self._readers[descriptor]()

    def _delay_packet(self, source: int, target: int, seconds: float) -> None:
        self._timers.enter(seconds, 0, os.write, (target, os.read(source, PACKET_BYTES_MAX)))

    def _delay_sync(self, listener: int, seconds: float) -> None:
        notification = fcntl.ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, bytes(80))
        success = notification[:8] + bytes(16)  # its ID, with no result, error or flags
        self._timers.enter(seconds, 0, fcntl.ioctl, (listener, SECCOMP_IOCTL_NOTIF_SEND, success))


def _open_device(name: str) -> int:
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    return descriptor


def _route_to_device(host: Host, peer: Host) -> int:
    """Return a descriptor that reads the host's packets to the peer, and writes the replies."""
    name = f"to-{peer.name}"
    descriptor = _open_device(name)
    hosts.shell(
        f"ip link set {name} netns {host.name}",
        f"ip -n {host.name} link set {name} up mtu {PACKET_BYTES_MAX}",
        f"ip -n {host.name} address add {host.ip} peer {peer.ip} dev {name}",
    )
    return descriptor


def _intercept_syncs() -> int:
    """Install a seccomp filter, and return the descriptor that is notified of each sync."""
    if platform.machine() not in SYSTEM_CALLS:
        raise OSError(errno.ENOSYS, f"syncs cannot be intercepted on {platform.machine()}")
    seccomp, fsync, fdatasync = SYSTEM_CALLS[platform.machine()]
    load_number, skip_if_equal, decide, allow, notify = 0x20, 0x15, 0x06, 0x7FFF0000, 0x7FC00000
    steps = [
        (load_number, 0, 0, 0),
        (skip_if_equal, 2, 0, fsync),
        (skip_if_equal, 1, 0, fdatasync),
        (decide, 0, 0, allow),
        (decide, 0, 0, notify),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    # Without `wait_killable` (Linux 5.19), the signals of Go's scheduler would restart the pause.
    set_filter, new_listener, wait_killable = 1, 8, 32
    libc = ctypes.CDLL(None, use_errno=True)
    listener: int = libc.syscall(seccomp, set_filter, new_listener | wait_killable, program)
    if listener < 0:
        raise OSError(ctypes.get_errno(), "seccomp cannot intercept syncs")
    return listener


if __name__ == "__main__":  # for `obstacle`
    _open_device("trial")
    _intercept_syncs()
