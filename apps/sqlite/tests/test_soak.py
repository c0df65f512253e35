"""A short soak test of the Django site; see `python -m tests.soak --help`."""

import pytest

from tests.soak.soak import SoakTest


@pytest.mark.long
def test_a_django_site_recovers_in_a_soak_test(tmp_path, loopback_addresses):
    """It grows from one machine, loses the disk of its leader, moves, and is recovered."""
    SoakTest("sqlite", ["grow", "lose_disk", "move_site", "recover"]).run(tmp_path)
