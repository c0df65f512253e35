"""Loads the extension (`vfs.c`) into the SQLite library that the module `sqlite3` uses."""

from __future__ import annotations

import ctypes
import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from typing import Final

LIBRARY: Final = Path(__file__).with_name("libvfs.so")


def load_extension() -> None:
    """Load it in one of two ways. Raise `ImportError` if this Python allows neither.

    The Pythons of uv hide SQLite's functions, but can load extensions. Those of pyenv cannot load
    extensions, but use a shared library whose functions can be looked up.
    """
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


def _load_through_sqlite() -> None:
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.enable_load_extension(True)
        connection.load_extension(str(LIBRARY))


def _load_through_ctypes() -> None:
    # Without a file, `_sqlite3` is a part of the interpreter, which None stands for.
    sqlite = ctypes.CDLL(getattr(sys.modules.get("_sqlite3"), "__file__", None))
    if ctypes.CDLL(str(LIBRARY)).quorum_register(ctypes.c_void_p(sqlite._handle)):  # noqa: SLF001 - documented
        raise OSError("the functions of SQLite are hidden")
