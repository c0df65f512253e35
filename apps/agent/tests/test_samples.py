"""The snapshot files of released versions are recognized."""

from __future__ import annotations

import gzip
from pathlib import Path

import pytest

from catalog import ProtocolError
from catalog_agent import snapshots

SAMPLES = Path(__file__).with_name("samples")


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.parametrize("release", ["0.4", "0.5"])
def test_a_registry_of_the_former_format_is_refused_with_advice(release, pack):
    """The file is that of `catalog snapshot save`. The error says how its data is moved."""
    with pytest.raises(ProtocolError, match=r"Restore it with 0\.5"):
        snapshots.unpack(pack((SAMPLES / f"{release}.snapshot").read_bytes()))
