"""Stands for `sqlite3` under `quorum-sqlite run`: imports the real one, and loads the extension.

That Python may have an environment of its own, in which `quorum_sqlite` is not installed. Unlike
`sitecustomize`, this module is also found if a tracer has put its own folder before ours.
"""

import sys
from pathlib import Path
from runpy import run_path

if __name__ == "sqlite3":
    sys.path[:] = [entry for entry in sys.path if Path(entry) != Path(__file__).parent]
    del sys.modules[__name__]  # the extension's own import puts the real module there
    run_path(str(Path(__file__).parents[1] / "extension.py"))["load_extension"]()
