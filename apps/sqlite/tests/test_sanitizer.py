"""The extension passes its tests under the sanitizers for addresses and for undefined behaviour."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from apps.sqlite.tests.cluster import ROOT
from quorum_sqlite.extension import LIBRARY

pytestmark = pytest.mark.long

SELECTIONS = {
    "test_against_plain_file.py": "",
    "test_connections.py": "",
    "test_names.py": "",
    "test_shared_reads.py": "not (lease or stale_read or busy or snapshot)",
}
"""The tests that are left out spend their time in Raft."""


def run_sanitized(top: Path, file: str, selection: str, fault=("", "")) -> tuple[int, str]:
    """Run tests with a sanitized copy of the package. Return their status, and all reports."""
    if sys.platform != "linux" or not shutil.which("gcc"):
        pytest.skip("it needs GCC on Linux")
    runtime = subprocess.check_output(["gcc", "-print-file-name=libasan.so"], text=True).strip()
    if not Path(runtime).is_absolute():
        pytest.skip("it needs GCC's libasan")
    package = shutil.copytree(LIBRARY.parent, top / "quorum_sqlite")
    source = package / "vfs.c"
    source.write_text(source.read_text().replace(*fault))
    options = "-g -O1 -shared -fPIC -pthread -fsanitize=address,undefined -fno-sanitize-recover=all"
    build = ["gcc", *options.split(), "-o", str(package / LIBRARY.name), str(source), "-ldl"]
    subprocess.run(build, check=True)
    variables = os.environ | {
        "PYTHONPATH": str(top),
        "LD_PRELOAD": runtime,
        "ASAN_OPTIONS": f"detect_leaks=0:log_path={top}/report",  # Python frees little at its exit
    }
    command = [sys.executable, "-m", "pytest", f"apps/sqlite/tests/{file}", "-k", selection]
    command += ["-m", "long or not long", "-p", "no:cacheprovider", f"--basetemp={top}/tests"]
    with subprocess.Popen(command, cwd=ROOT, env=variables, start_new_session=True) as tests:
        try:
            tests.wait()
        finally:  # a report ends pytest before it can stop its servers
            with suppress(ProcessLookupError):
                os.killpg(tests.pid, signal.SIGKILL)
    return tests.returncode, "".join(path.read_text() for path in top.glob("report.*"))


@pytest.mark.parametrize("file", SELECTIONS)
def test_the_sanitizers_find_nothing(tmp_path, file):
    """They watch the servers too, which write the shared index through the extension."""
    assert run_sanitized(tmp_path, file, SELECTIONS[file]) == (0, "")


def test_a_buffer_that_is_too_small_is_detected(tmp_path):
    """A control, which shows that the sanitizer tests really load the sanitized copy."""
    fault = "malloc(PAGES_MAX * PAGE)", "malloc(PAGE - 1)"
    _, reports = run_sanitized(tmp_path, "test_shared_reads.py", "begin_to_write", fault)
    assert "heap-buffer-overflow" in reports
