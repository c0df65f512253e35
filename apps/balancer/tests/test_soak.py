"""A short life of `examples/warehouse.py`; see `python -m tests.soak --help`."""

import pytest

from tests.soak.soak import Life
from tests.soak.test_soak import needs_linux


@pytest.mark.long
@needs_linux
def test_a_registry_heals(tmp_path):
    """Its workers stay up through a restore."""
    Life("registry", ["found", "restore"]).live(tmp_path)
