"""Files that were written in Windows PowerShell 5.1."""

from __future__ import annotations

import pytest

import quorum.settings
from catalog_agent.cli.config_file import load_settings
from catalog_agent.cli.connection import Local

pytestmark = pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])


def test_a_token_file_may_have_a_byte_order_mark(tmp_path, encoding):
    """The guide creates `management.token` with `>`."""
    (file := tmp_path / "token").write_bytes("sesame\r\n".encode(encoding))
    assert "sesame" == Local(token_file=file).token()


def test_a_settings_file_may_have_a_byte_order_mark(tmp_path, encoding):
    """This holds for an agent and for `quorum serve`."""
    file = tmp_path / "settings.toml"
    file.write_bytes('name = "c1"\r\njoin = ["127.0.0.1:1"]\r\n'.encode(encoding))
    assert "c1" == load_settings(file).config.name

    text = 'name = "n1"\r\ncluster = "kv"\r\ndata_dir = "data"\r\nbind = "127.0.0.1:1"\r\n'
    file.write_bytes(text.encode(encoding))
    assert "n1" == quorum.settings.load_settings(file).name
