"""Three machines in network namespaces are set up as a new user would do it."""

from __future__ import annotations

import pytest

from tests.networks.test_networks import (
    SECONDS_MAX,
    isolated,
    set_up_with_one_secret,
)

pytestmark = pytest.mark.long


@isolated
def test_a_registry_needs_one_secret_and_one_command_for_each_machine(site):
    """The agent's own commands take the secret too."""
    command = "catalog_agent agent --server --data-dir data --name {name}"
    set_up_with_one_secret(site, command, "--bind", "--bootstrap-expect=1")
    options = f"--agent={site.servers[1].ip}:7000", f"--secret-file={site.secret_file}"
    assert 0 == site.client.python("-m", "catalog_agent", "members", *options).wait(SECONDS_MAX)
