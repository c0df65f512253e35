"""Free ports on loopback, for demos, benchmarks and tests that start several processes."""

from __future__ import annotations

import atexit
import random
import socket
from collections.abc import Generator
from contextlib import suppress
from itertools import islice
from typing import Final

from quorumkit._net.addresses import is_ip_address, is_localhost

PORTS: Final = range(10_000, 20_000)
"""Ports below the ephemeral range, so no connection takes one while its node is starting."""
BLOCK_PORTS: Final = 50
"""The number of ports that a process claims at a time."""


def _own_ports() -> Generator[int, None, None]:
    """Yield ports from blocks that no other process is using, until there is no such block.

    A port looks free until its node has started. So a process claims a whole block, by binding
    the first port of it.
    """
    blocks = list(PORTS[::BLOCK_PORTS])
    random.shuffle(blocks)
    has_claimed = True
    while has_claimed:
        has_claimed = False
        for first in blocks:
            with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as claim:
                claim.bind(("127.0.0.1", first))
                has_claimed = True
                yield from range(first + 1, first + BLOCK_PORTS)


_next_ports = _own_ports()
atexit.register(_next_ports.close)


def free_ports(count: int) -> list[int]:
    """Return free ports that no recent call has returned, even in another process.

    Raises `OSError` if too few are left.
    """
    ports = list(islice(filter(_is_free, islice(_next_ports, len(PORTS))), count))
    if len(ports) < count:
        raise OSError(f"fewer than {count} ports are free in {PORTS}")
    return ports


def _is_free(port: int) -> bool:
    with suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        tcp.bind(("127.0.0.1", port))
        udp.bind(("127.0.0.1", port))
        return True
    return False


def is_this_machine(host: str) -> bool:
    """Return true for `localhost` and this machine's IP addresses. It looks up no name."""
    if not is_ip_address(host):
        return is_localhost(host)
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True
