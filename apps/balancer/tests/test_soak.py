"""A short soak test of `examples/warehouse.py`; see `python -m tests.soak --help`."""

import pytest

from tests.soak.soak import SoakTest
from tests.soak.test_soak import needs_linux


@pytest.mark.long
@needs_linux
def test_a_registry_recovers_in_a_soak_test(tmp_path):
    """Its workers stay up through a restore."""
    SoakTest("registry", ["bootstrap", "restore"]).run(tmp_path)
