"""Memory goes back to the system."""

from __future__ import annotations

import ctypes
import platform

import trio

from catalog_agent.cli import memory
from catalog_agent.system import trim_memory


async def test_free_memory_is_returned_periodically(monkeypatch, autojump_clock):
    """The task continues for as long as the program runs."""
    given: list[float] = []
    monkeypatch.setattr(memory, "trim_memory", lambda: given.append(trio.current_time()))
    begun = trio.current_time()
    with trio.move_on_after(3.5 * memory.PAUSE_SECONDS):
        await memory.keep_trimming()
    assert [memory.PAUSE_SECONDS * count for count in (1, 2, 3)] == [
        round(moment - begun, 3) for moment in given
    ]


def test_freed_memory_is_returned():
    """This needs support from the C library; otherwise nothing happens."""
    pieces = [bytes(100_000) for _ in range(200)]
    last = bytes(100_000)  # else the end of the heap shrinks by itself
    del pieces
    assert trim_memory() is (platform.libc_ver()[0] == "glibc")
    assert 100_000 == len(last)


def test_a_c_library_without_malloc_trim_is_tolerated(monkeypatch):
    """Only glibc has this function."""
    monkeypatch.setattr(ctypes, "CDLL", lambda _: object())
    assert trim_memory() is False
