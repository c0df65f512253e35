"""A `sqlite3` shim for `quorum-sqlite run`: imports the real module and loads the extension.

The program may run in its own environment, where `quorum_sqlite` is not installed. Unlike
`sitecustomize`, this module is found even if a tracer puts its own directory ahead of ours.
"""

import sys
from pathlib import Path
from runpy import run_path

if __name__ == "sqlite3":
    sys.path[:] = [entry for entry in sys.path if Path(entry) != Path(__file__).parent]
    del sys.modules[__name__]  # the extension's own import puts the real module there
    run_path(str(Path(__file__).parents[1] / "extension.py"))["load_extension"]()
