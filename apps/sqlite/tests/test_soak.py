"""A short life of the Django site; see `python -m tests.soak --help`."""

import pytest

from tests.soak.soak import Life


@pytest.mark.long
def test_a_django_site_heals(tmp_path, loopback_addresses):
    """It grows from one machine, loses the disk of its leader, moves, and is recovered."""
    Life("sqlite", ["grow", "lose_disk", "move_site", "recover"]).live(tmp_path)
