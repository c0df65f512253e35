"""Loads the extension into each Python that starts under `quorum-sqlite run`.

That Python may have an environment of its own, in which `quorum_sqlite` is not installed.
"""

import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from runpy import run_path


def _run_hidden_module() -> None:
    """Run the environment's own `sitecustomize`, which this one hides."""
    sys.path[:] = [entry for entry in sys.path if Path(entry) != Path(__file__).parent]
    this = sys.modules.pop(__name__)
    sys.modules[__name__] = import_module(__name__) if find_spec(__name__) else this


if __name__ == "sitecustomize":
    try:
        run_path(str(Path(__file__).parents[1] / "extension.py"))["load_extension"]()
    finally:
        _run_hidden_module()
