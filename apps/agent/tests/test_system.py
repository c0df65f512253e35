"""The differences between the systems that concern only the agent."""

from __future__ import annotations

import io
import socket
from types import SimpleNamespace

import pytest

from catalog_agent import system


def test_output_to_a_pipe_has_all_characters_on_windows(monkeypatch):
    """Its code page could not encode this name."""
    pipe = io.BytesIO()
    streams = SimpleNamespace(stdin=None, stdout=io.TextIOWrapper(pipe, "cp1252"), stderr=None)
    streams.platform = "win32"
    monkeypatch.setattr(system, "sys", streams)
    system.use_utf8_streams()
    print("Łódź", end="", file=streams.stdout, flush=True)

    assert "Łódź".encode() == pipe.getvalue()


def test_a_unix_socket_is_refused_with_advice_on_a_system_without_them(monkeypatch):
    """Python for Windows has none."""
    monkeypatch.delattr(socket, "AF_UNIX", raising=False)
    with pytest.raises(OSError, match="no Unix sockets; use an address"):
        system.open_unix_socket()
