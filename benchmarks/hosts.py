"""Simulates machines as Linux network namespaces, each with its own /etc/resolv.conf.

The calling program must run under `ISOLATED`, so that no packet can escape, and all hosts, mounts
and processes disappear however the program exits. The program itself is on the same network, at the
address `HUB`. It needs `unshare`, `ip` and permission to create namespaces.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

HUB = "10.9.0.254"
"""The default route of all hosts. It forwards nothing, so packets to other networks vanish."""

ISOLATED = (
    "unshare",
    *(() if getattr(os, "geteuid", int)() == 0 else ("--map-root-user",)),
    *("--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
)

_NETWORK = (
    "mount -t tmpfs tmpfs /run",
    "ip link set lo up",
    "ip link add br0 up address 02:00:00:00:00:fe type bridge",
    f"ip address add {HUB}/24 dev br0",
    "echo 0 > /proc/sys/net/ipv4/ip_forward",
)
_WITH_OWN_FILES = 'mount -B hosts /etc/hosts && mount -B resolv.conf /etc/resolv.conf && exec "$@"'


def obstacle() -> str:
    """Return why this machine cannot run hosts; empty if it can."""
    try:
        command = [*ISOLATED, "sh", "-ec", "\n".join([*_NETWORK, "ip netns add trial"])]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    except OSError as error:
        return f"network namespaces need Linux and `unshare`: {error}"
    return f"network namespaces cannot be made: {done.stderr.strip()}" if done.returncode else ""


def shell(*commands: str) -> None:
    """Run shell commands at the hub."""
    subprocess.run(["sh", "-ec", "\n".join(commands)], check=True)


def create_network() -> None:
    """Make the network. Call this once, under `ISOLATED`."""
    assert os.getpid() == 1, "this would change the network of the real machine"
    shell(*_NETWORK)


def wait_until(condition: Callable[[], object], seconds: float) -> bool:
    """Return true as soon as the condition holds, and false if it does not in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


class Host:
    """A machine with the address 10.9.0.NUMBER. Its files are in a new folder below `parent`."""

    def __init__(self, name: str, number: int, parent: Path) -> None:
        self.name, self.ip, self.folder = name, f"10.9.0.{number}", parent / name
        self.processes: list[subprocess.Popen[bytes]] = []
        self.folder.mkdir()
        (self.folder / "log").touch()
        (self.folder / "hosts").write_text("127.0.0.1 localhost\n")
        (self.folder / "resolv.conf").write_text(f"nameserver {HUB}\n")
        shell(
            f"ip netns add {name}",
            f"ip link add v{name} up master br0 type veth peer eth0 netns {name}",
            f"ip -n {name} link set lo up",
            f"ip -n {name} link set eth0 up",
        )
        self.move(number)

    @property
    def output(self) -> str:
        """All that the programs of this host have printed."""
        return (self.folder / "log").read_text()

    def start(self, *command: object) -> subprocess.Popen[bytes]:
        """Start a program in this host's folder."""
        here = ["ip", "netns", "exec", self.name, "sh", "-c", _WITH_OWN_FILES, "sh"]
        with (self.folder / "log").open("a") as log:
            arguments = [*here, *map(str, command)]
            self.processes.append(
                subprocess.Popen(arguments, cwd=self.folder, stdout=log, stderr=log)
            )
        return self.processes[-1]

    def python(self, *arguments: object) -> subprocess.Popen[bytes]:
        """Start this Python, with unbuffered output."""
        return self.start(sys.executable, "-u", *arguments)

    def kill(self) -> None:
        """End all programs of this host at once."""
        while self.processes:
            process = self.processes.pop()
            process.kill()
            process.wait()

    def move(self, number: int) -> None:
        """Give this host another address, while its programs run."""
        self.ip = f"10.9.0.{number}"
        shell(
            f"ip -n {self.name} -4 address flush dev eth0",
            f"ip -n {self.name} address add {self.ip}/24 dev eth0",
            f"ip -n {self.name} route replace default via {HUB}",
        )

    def cut_off(self, *others: Host, one_way: bool = False) -> None:
        """Drop all packets between this host and the others, without telling either end.

        With `one_way`, only the packets from this host are dropped.
        """
        self._route("add", others, one_way=one_way)

    def reconnect(self, *others: Host, one_way: bool = False) -> None:
        """End `cut_off`."""
        self._route("delete", others, one_way=one_way)

    def _route(self, verb: str, others: tuple[Host, ...], *, one_way: bool) -> None:
        pairs = [(self, other) for other in others]
        if not one_way:
            pairs += [(other, self) for other in others]
        shell(*(f"ip -n {host.name} route {verb} {to.ip}/32 via {HUB}" for host, to in pairs))
