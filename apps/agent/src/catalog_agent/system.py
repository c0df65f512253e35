"""The differences between Linux, macOS and Windows that concern only the agent."""

from __future__ import annotations

import socket
import sys
from io import TextIOWrapper
from typing import Final

IP_PKTINFO: Final = 8 if sys.platform == "linux" else None
"""The option that reports the destination of each datagram, which Python 3.11 does not name."""


def use_utf8_streams() -> None:
    """Read and write pipes and files in UTF-8 on Windows, as Python does by itself from 3.15 on.

    Their default there is a code page that lacks most characters.
    """
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        if sys.platform == "win32" and isinstance(stream, TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors=stream.errors)


def open_unix_socket() -> socket.socket:
    """Return a Unix stream socket; raise `OSError` on a system that has none."""
    if not hasattr(socket, "AF_UNIX"):
        raise OSError("this system has no Unix sockets; use an address such as 127.0.0.1:8500")
    return socket.socket(socket.AF_UNIX)


def trim_memory() -> bool:
    """Return free memory to the system; true if there was any. Only GNU's C library can do this."""
    import ctypes  # noqa: PLC0415

    try:
        return bool(ctypes.CDLL(None).malloc_trim(0))
    except (AttributeError, OSError, TypeError):  # another C library, or another system
        return False
