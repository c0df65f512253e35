"""The samples of released versions."""

from __future__ import annotations

import gzip
import shutil
from pathlib import Path

import pytest

from tests.compatibility.write_samples import SAMPLES


@pytest.fixture(params=sorted(path.name for path in SAMPLES.iterdir()))
def release(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A copy of the samples of one release."""
    return unpacked(request.param, tmp_path)


def unpacked(release: str, folder: Path) -> Path:
    copy = Path(shutil.copytree(SAMPLES / release, folder / release))
    for path in [*copy.rglob("*.gz")]:
        path.with_suffix("").write_bytes(gzip.decompress(path.read_bytes()))
        path.unlink()
    return copy
