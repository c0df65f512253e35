"""Build the sdists and wheels of the library and its applications, ready for upload.

This needs Linux, a C compiler, a Git clone and the dependency group `release`. It uploads nothing.
"""

from __future__ import annotations

import argparse
import posixpath
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
APPLICATIONS: Final = ("apps/agent", "apps/balancer", "apps/patroni", "apps/sqlite")
VERSION: Final = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]
TAG: Final = f"v{VERSION}"
RELATIVE_LINK: Final = re.compile(r"(!?)\[([^\]]*)\]\((?!#|\w+:)([^)]+)\)")
PROJECT_URLS: Final = """
[project.urls]
Source = "{repository}"
Documentation = "{repository}/blob/{tag}/docs/index.md"
Changelog = "{repository}/blob/{tag}/CHANGELOG.md"
Issues = "{repository}/issues"
"""


def main(arguments: list[str] | None = None) -> None:
    """Check the options, and build."""
    parser = argparse.ArgumentParser("python -m tests.systems.distributions", description=__doc__)
    parser.add_argument("--output", type=Path, default=ROOT / "dist", help="default: dist")
    parser.add_argument("--repository", default="", help="its URL on GitHub, for all links")
    parser.add_argument("--tag", default=TAG, help="fail unless this Git tag matches the version")
    options = parser.parse_args(arguments)
    if options.tag != TAG:
        parser.error(f"the tag is {options.tag}, but the version in pyproject.toml needs {TAG}")
    if any(options.output.glob("*")):
        parser.error(f"{options.output} is not empty: delete it, so that no old file is uploaded")
    build(options.output, options.repository.rstrip("/"))
    if not options.repository:
        print("Without --repository, the pages on a package index have no links or pictures.")


def build(output: Path, repository: str = "") -> None:
    """Write all distributions to `output`. Each wheel is built from its sdist, as pip would."""
    with TemporaryDirectory(prefix="quorumkit-") as directory:
        sources = Path(directory)
        copy_sources(sources)
        for project in (".", *APPLICATIONS):
            readme = sources / project / "README.md"
            readme.write_text(for_index(readme.read_text("utf-8"), project, repository), "utf-8")
            if repository:
                with (sources / project / "pyproject.toml").open("a") as file:
                    file.write(PROJECT_URLS.format(repository=repository, tag=TAG))
            run("build", "--no-isolation", "--outdir", output, sources / project)

    # PyPI rejects the tag `linux`. auditwheel finds the oldest glibc that can load the extension.
    (native,) = output.glob("*-linux_*.whl")
    run("auditwheel", "repair", "--patcher", "none", "--wheel-dir", output, native)
    native.unlink()
    run("twine", "check", "--strict", *sorted(output.iterdir()))


def copy_sources(target: Path) -> None:
    """Copy the files that Git tracks, so that no stray file is published."""
    for name in subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)


def for_index(readme: str, project: str, repository: str) -> str:
    """Replace relative links, which a package index cannot resolve, with links to the tag.

    Without a repository, a link becomes plain text, and a picture is left out.
    """

    def replace(link: re.Match[str]) -> str:
        picture, text, target = link.groups()
        if not repository:
            return "" if picture else text
        path = posixpath.normpath(f"{project}/{target}")
        return f"{picture}[{text}]({repository}/{'raw' if picture else 'blob'}/{TAG}/{path})"

    return RELATIVE_LINK.sub(replace, readme)


def run(module: str, *arguments: str | Path) -> None:
    subprocess.run([sys.executable, "-m", module, *arguments], check=True)


if __name__ == "__main__":
    main()
