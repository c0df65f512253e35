"""Loads the extension at startup, for a program that imports only pysqlite3 or sqlean."""

import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path


def _run_hidden_module() -> None:
    """Run the environment's own `sitecustomize`, which this one hides."""
    sys.path[:] = [entry for entry in sys.path if Path(entry) != Path(__file__).parent]
    this = sys.modules.pop(__name__)
    sys.modules[__name__] = import_module(__name__) if find_spec(__name__) else this


if __name__ == "sitecustomize":
    try:
        import_module("sqlite3")  # the one beside this file
    finally:
        _run_hidden_module()
