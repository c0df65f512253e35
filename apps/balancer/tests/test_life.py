"""A short life of `examples/warehouse.py`; see `python -m tests.life --help`."""

import pytest

from tests.life.life import Life
from tests.life.test_life import needs_linux


@pytest.mark.long
@needs_linux
def test_a_registry_heals(tmp_path):
    """Its workers stay up through a restore."""
    Life("registry", ["found", "restore"]).live(tmp_path)
