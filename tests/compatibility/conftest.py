"""Released versions: their samples, and the code of the previous one."""

from __future__ import annotations

import gzip
import shutil
from pathlib import Path

import pytest

from tests.compatibility.releases import Library, unpack_release
from tests.compatibility.write_samples import SAMPLES


@pytest.fixture(params=sorted(path.name for path in SAMPLES.iterdir()))
def release(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A copy of the samples of one release."""
    copy = Path(shutil.copytree(SAMPLES / request.param, tmp_path / request.param))
    for path in [*copy.rglob("*.gz")]:
        path.with_suffix("").write_bytes(gzip.decompress(path.read_bytes()))
        path.unlink()
    return copy


@pytest.fixture(scope="session")
def old(tmp_path_factory: pytest.TempPathFactory) -> Library:
    return unpack_release(tmp_path_factory.mktemp("old"))


@pytest.fixture(scope="session")
def release_0_9(tmp_path_factory: pytest.TempPathFactory) -> Library:
    """Its data must still load, although its servers no longer connect to ours."""
    return unpack_release(tmp_path_factory.mktemp("old"), "0.9.0", "f4f3c056")
