"""Packages that import their public names on first use."""

from __future__ import annotations

import subprocess
import sys

import pytest

import catalog
import quorum
import rumor


def test_importing_the_package_loads_nothing_else():
    """A command can thus print its help quickly."""
    program = "import sys, catalog; print('trio' in sys.modules, catalog.Agent.__name__)"
    line = [sys.executable, "-c", program]

    done = subprocess.run(line, capture_output=True, text=True, check=True)

    assert ["False", "Agent"] == done.stdout.split()


@pytest.mark.long
def test_importing_a_module_loads_no_more_than_it_needs():
    """The settings of a server need no server."""
    program = "import sys, quorum.config; print(*sys.modules)"
    line = [sys.executable, "-c", program]

    done = subprocess.run(line, capture_output=True, text=True, check=True)

    loaded = {name for name in done.stdout.split() if name.partition(".")[0] == "quorum"}
    assert {"quorum", "quorum.config", "quorum.errors"} == loaded


@pytest.mark.parametrize("package", [catalog, quorum, rumor])
def test_every_public_name_can_be_imported(package):
    """These are the names that type checkers see in `__init__.pyi`."""
    assert all(getattr(package, name) is not None for name in package.__all__)
    with pytest.raises(AttributeError, match="no attribute 'nonsense'"):
        getattr(package, "nonsense")  # noqa: B009 - it is not in the stub, either


@pytest.mark.long
def test_a_client_of_the_catalog_loads_neither_a_server_nor_a_gossip_agent():
    """Each command of the command line is such a client."""
    program = "import sys, catalog; catalog.connect; print(*sys.modules)"
    line = [sys.executable, "-c", program]

    done = subprocess.run(line, capture_output=True, text=True, check=True)

    heavy = ("quorum.trio", "rumor.trio", "catalog.node", "catalog.server")
    assert [] == [name for name in done.stdout.split() if name.startswith(heavy)]
