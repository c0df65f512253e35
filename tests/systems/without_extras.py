"""A program that imports the public modules and uses each extra, without the optional libraries.

`tests/systems/test_extras.py` runs it, and so does `python -m tests.systems.versions --wheel`.
"""

from __future__ import annotations

import re
import runpy
import sys
import tomllib
from collections.abc import Callable
from contextlib import redirect_stderr
from importlib import import_module
from io import StringIO
from pathlib import Path

import trio

ROOT = Path(__file__).resolve().parents[2]
OPTIONAL = (
    *("cronsim", "cryptography", "dns", "httpx", "matplotlib", "sqlalchemy"),
    *("aiohttp", "hypothesis", "prometheus_client", "pydantic", "pytest", "requests", "starlette"),
)
ADAPTERS = re.compile(r"^pytest_|\.(aiohttp|httpx|httpx2|requests)$")
"""The modules that serve programs which already use a third-party library."""


def http_check() -> object:
    probes = import_module("catalog._agent.local.probes")
    return trio.run(probes.http, probes.HttpCheck("http://127.0.0.1/"), None)


def srv_records() -> object:
    return trio.run(import_module("rumor._seeds")._look_up_srv, "_gossip._tcp.example.org")


USES: list[tuple[str, Callable[[], object]]] = [
    ("checks", http_check),
    ("cron", lambda: import_module("quorum.batteries").every(None, "0 4 * * *", print)),
    ("dns", srv_records),
    ("encryption", lambda: import_module("rumor").Keyring(bytes(16))),
    ("metrics", lambda: import_module("quorum.metrics")),
    ("metrics", lambda: import_module("quorum.program._monitoring").Monitoring(None)._metrics()),
    ("metrics", lambda: import_module("rumor.metrics")),
    ("metrics", lambda: import_module("catalog._agent.metrics")),
    ("plot", lambda: import_module("quorum._cli.bench_harness.show").plot_file("rates.png")),
]


def error_output(use: Callable[[], object]) -> str:
    """Return what a function raises, returns or writes to standard error."""
    with redirect_stderr(StringIO()) as written:
        try:
            return f"{use()} {written.getvalue()}"
        except Exception as error:  # noqa: BLE001 - each has its own type
            return str(error)


def main() -> None:
    sys.modules.update(dict.fromkeys(OPTIONAL))  # type: ignore[arg-type]
    for name in runpy.run_path(str(ROOT / "docs" / "reference_pages.py"))["MODULES"]:
        if not name.endswith(".metrics") and not ADAPTERS.search(name):
            exec(f"from {name} import *", {})

    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert {extra for extra, _ in USES} == project["optional-dependencies"].keys()
    for extra, use in USES:
        said = error_output(use)
        assert f"pip install 'quorumkit[{extra}]'" in said, f"{extra}: {said}"


if __name__ == "__main__":
    main()
