"""Compiles the SQLite extension. It does not depend on Python, so one wheel serves all versions."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

LIBRARY = "src/quorum_sqlite/libvfs.so"


def _installed_compiler() -> list[str] | None:
    command = shlex.split(os.environ.get("CC", "cc"))
    return command if command and shutil.which(command[0]) else None


class CompileExtension(BuildHookInterface):
    """Uses the system's C compiler, or else the one that Zig publishes as a wheel."""

    def dependencies(self) -> list[str]:
        """Return what pip must install for the build."""
        return [] if _installed_compiler() else ["ziglang>=0.13"]

    def initialize(self, _version: str, build_data: dict[str, Any]) -> None:
        """Compile the library into the package, where an editable installation finds it, too."""
        compiler = _installed_compiler() or [
            sys.executable,
            "-m",
            "ziglang",
            "cc",
            "-mcpu=baseline",
        ]
        source = Path(LIBRARY).with_name("vfs.c")
        options = ["-std=gnu11", "-O2", "-Wall", "-shared", "-fPIC", "-pthread"]
        command = [*compiler, *options, "-o", LIBRARY, str(source), "-ldl"]
        subprocess.run(command, cwd=self.root, check=True)  # noqa: S603 - the builder's compiler
        platform = sysconfig.get_platform().replace("-", "_").replace(".", "_")
        build_data.update(pure_python=False, tag=f"py3-none-{platform}")
        build_data["artifacts"].append(f"/{LIBRARY}")
