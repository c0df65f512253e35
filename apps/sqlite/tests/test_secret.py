"""Three machines in network namespaces are set up as a new user would do it."""

from __future__ import annotations

import pytest

from tests.networks.test_networks import (
    expect,
    expect_refusal_without_secret,
    isolated,
    set_up_with_one_secret,
)

pytestmark = pytest.mark.long

EMBEDDED = """
import pathlib, sqlite3, sys, psutil, quorum_sqlite

bind, seed, secret_file = sys.argv[1:]
secret = pathlib.Path(secret_file).read_text()
with quorum_sqlite.serve(data_dir="data", bind=bind, join=seed, secret=secret):
    assert not any(secret in "".join(child.cmdline()) for child in psutil.Process().children())
    sqlite3.connect("data", timeout=60).execute("CREATE TABLE orders (item)")
    print("wrote")
"""


@isolated
def test_sqlite_needs_one_secret_and_one_command_for_each_machine(site):
    """A server that a program starts joins in the same way."""
    command = "quorum_sqlite serve --data-dir data"
    expect_refusal_without_secret(site.servers[0], command)
    set_up_with_one_secret(site, command, "--bind")
    bind, seed = f"{site.client.ip}:7000", f"{site.servers[1].ip}:7000"
    site.client.python("-c", EMBEDDED, bind, seed, site.secret_file)
    expect("wrote", site.client)
