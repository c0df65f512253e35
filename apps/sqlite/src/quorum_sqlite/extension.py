"""Loads the extension (`vfs.c`) into the SQLite library that the `sqlite3` module uses.

`startup/sqlite3.py` runs this file in other interpreters, so it may use only the standard library.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import sqlite3
import sys
from contextlib import closing, suppress
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Final

LIBRARY: Final = Path(__file__).with_name("libvfs.so")

OTHER_BUILDS: Final = ("pysqlite3", "sqlean")
"""Modules with an SQLite of their own, which sqlite-utils and others prefer to `sqlite3`."""


def load_extension() -> None:
    """Load the extension in one of two ways. Raise `ImportError` if this Python allows neither.

    uv's Python builds hide SQLite's functions, but can load extensions. pyenv's builds cannot load
    extensions, but use a shared library whose functions can be looked up.
    """
    for name in OTHER_BUILDS:
        with suppress(Exception):  # without the extension, that module refuses the marker
            _load_copy(import_module(name))
    problems = []
    for load in (_load_through_sqlite, _load_through_ctypes):
        try:
            return load()
        except (AttributeError, OSError, sqlite3.Error) as error:
            problems.append(str(error))
    raise ImportError(
        f"quorum_sqlite cannot extend the SQLite of {sys.executable} ({'; '.join(problems)}): use "
        "a Python whose `sqlite3` can load extensions, such as that of uv, Debian or Homebrew"
    )


def _load_through_sqlite(module: ModuleType = sqlite3, library: str = str(LIBRARY)) -> None:
    with closing(module.connect(":memory:")) as connection:
        connection.enable_load_extension(True)
        connection.load_extension(library)


def _load_copy(module: ModuleType) -> None:
    """Give another SQLite its own copy of the extension, whose variables can serve only one."""
    if sys.platform == "linux" and module is not sqlite3:
        # The file stays open, because the loader would take a second one with its number for it.
        # It avoids the numbers of the standard streams, or stray output would overwrite the code.
        with os.fdopen(os.memfd_create(LIBRARY.name), "rb") as file:
            copy = Path(f"/proc/self/fd/{fcntl.fcntl(file, fcntl.F_DUPFD_CLOEXEC, 3)}")
        copy.write_bytes(LIBRARY.read_bytes())
        _load_through_sqlite(module, str(copy))


def _load_through_ctypes() -> None:
    # Without a file, `_sqlite3` is a part of the interpreter, which None stands for.
    sqlite = ctypes.CDLL(getattr(sys.modules.get("_sqlite3"), "__file__", None))
    if ctypes.CDLL(str(LIBRARY)).quorum_register(ctypes.c_void_p(sqlite._handle)):  # noqa: SLF001 - documented
        raise OSError("the functions of SQLite are hidden")
