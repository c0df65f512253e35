"""The distributions that we would upload work without the source tree."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import venv
from importlib.metadata import distributions
from pathlib import Path

import pytest

from tests.docs.test_readme import PRINTED, example, on_free_ports
from tests.systems.distributions import APPLICATIONS, ROOT, TAG, for_index, main

REPOSITORY = "https://example.invalid/repository"
LIMIT_SECONDS = 420
"""The timeout of one program, which is generous enough for a busy machine."""


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="the SQLite extension is for Linux")
@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="the build needs a Git clone")
def test_the_installed_wheels_run_the_examples_and_the_demo(tmp_path, monkeypatch):
    """This is a single test, because each worker of pytest would repeat a fixture's build."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.delenv("PYTHONPATH", raising=False)
    dist = tmp_path / "dist"
    main(["--output", str(dist), "--repository", REPOSITORY])
    assert 1 + len(APPLICATIONS) == len([*dist.glob("*.tar.gz")]) == len([*dist.glob("*.whl")])
    assert any(dist.glob("quorumkit_sqlite-*-py3-none-manylinux*.whl"))

    venv.create("venv", symlinks=True)
    install(*dist.glob("quorumkit-*.whl"))
    for name, printed in PRINTED.items():
        assert printed == run("python", "-c", on_free_ports(example(name)))

    install(*dist.glob("quorumkit_*.whl"))
    check_index_pages()
    check_sqlite()
    check_demo()


def install(*wheels: Path) -> None:
    """Install wheels into the new environment, with the locked versions of their dependencies."""
    pip = [sys.executable, "-m", "pip", "--python", "venv", "install", "--quiet", "--no-compile"]
    subprocess.run([*pip, "--constraint", ROOT / "tests" / "requirements.txt", *wheels], check=True)


def run(program: str, *arguments: str) -> str:
    """Run a program of the new environment, with warnings as errors, and return its output."""
    done = subprocess.run(
        [Path("venv", "bin", program).absolute(), *arguments],
        env=os.environ | {"PYTHONWARNINGS": "error"},
        capture_output=True,
        text=True,
        timeout=LIMIT_SECONDS,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def check_index_pages() -> None:
    """Each link in a description is absolute, and names a file of the repository."""
    installed = distributions(path=[str(path) for path in Path().glob("venv/lib/*/site-packages")])
    ours = [
        distribution.metadata
        for distribution in installed
        if distribution.name.startswith("quorumkit")
    ]
    assert 1 + len(APPLICATIONS) == len(ours)
    for metadata in ours:
        assert f"Source, {REPOSITORY}" in metadata.get_all("Project-URL", [])
        for link in re.findall(r"\]\(([^)#]+)", metadata["Description"]):
            assert link.startswith("https://")
            if link.startswith(REPOSITORY):
                assert (ROOT / link.split(f"/{TAG}/")[1]).exists(), link


def check_sqlite() -> None:
    """The guide's first program commits a row through the compiled extension."""
    guide = (ROOT / "apps" / "sqlite" / "docs" / "sqlite.md").read_text()
    (code,) = re.findall(r"(?s)<!-- file: first.py -->\n```python\n(.*?)```", guide)
    assert "(1,)\n" == run("python", "-c", code)


def check_demo() -> None:
    """The demo passes its own checks, and leaves no files behind."""
    files_before = set(Path().iterdir())
    summary = json.loads(run("catalog", "demo", "--seconds", "2", "--json"))

    assert ([], 0, 0) == (summary["failed"], summary["lost_writes"], summary["failed_calls"])
    assert summary["acknowledged_writes"] > 0
    assert summary["consumer_calls"] > 0
    assert files_before == set(Path().iterdir())


def test_a_package_index_gets_no_relative_link():
    """Links lead to the tag, or become plain text if the repository is unknown."""
    unchanged = "[above](#above) [elsewhere](https://example.invalid)"
    readme = f"[two\nlines](../../README.md#speed) ![chart](chart.svg) {unchanged}"

    assert f"two\nlines  {unchanged}" == for_index(readme, "apps/agent", "")
    assert (
        f"[two\nlines]({REPOSITORY}/blob/{TAG}/README.md#speed) "
        f"![chart]({REPOSITORY}/raw/{TAG}/apps/agent/chart.svg) {unchanged}"
    ) == for_index(readme, "apps/agent", REPOSITORY)


@pytest.mark.parametrize(("tag", "reason"), [("v0.1.0", f"needs {TAG}"), (TAG, "is not empty")])
def test_the_build_refuses_a_wrong_tag_and_leftover_files(tag, reason, tmp_path, capsys):
    """An upload cannot be undone."""
    (tmp_path / "old.whl").touch()
    with pytest.raises(SystemExit):
        main(["--output", str(tmp_path), "--tag", tag])

    assert reason in capsys.readouterr().err
