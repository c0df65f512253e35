"""A program that imports the public modules and uses each extra, without the optional libraries.

`tests/test_extras.py` runs it, and so does `python -m tests.versions --wheel`.
"""

from __future__ import annotations

import re
import sys
import tomllib
from collections.abc import Callable
from contextlib import redirect_stderr
from importlib import import_module
from io import StringIO
from pathlib import Path
from typing import Any

import trio

ROOT = Path(__file__).resolve().parent.parent
OPTIONAL = (
    *("cryptography", "cyclopts", "dns", "httptools", "httpx", "msgspec", "patroni", "re2", "rich"),
    *("aiohttp", "hypothesis", "prometheus_client", "pydantic", "pytest", "requests", "starlette"),
)
ADAPTERS = re.compile(r"\.(aiohttp|httpx|requests|stateful)$")
"""These modules serve programs that already use a library."""


def interface(**address: Any) -> None:
    from catalog import AgentConfig  # noqa: PLC0415
    from catalog_agent.cli.config_file import Settings  # noqa: PLC0415
    from catalog_agent.cli.interfaces import import_interfaces  # noqa: PLC0415

    import_interfaces(Settings(AgentConfig("ann"), **address))


def http_check() -> object:
    probes = import_module("catalog.features.local.probes")
    return trio.run(probes.get, probes.HttpCheck("http://127.0.0.1/"), None)


USES: list[tuple[str, Callable[[], object]]] = [
    ("checks", http_check),
    ("cli", lambda: import_module("catalog_agent.cli").main(["members"])),
    ("dns", lambda: interface(dns="127.0.0.1:0")),
    ("dns", lambda: import_module("catalog_agent.dns.server")),
    ("encryption", lambda: import_module("catalog_agent.cli.certificates")),
    ("encryption", lambda: import_module("rumor").Keyring(bytes(16))),
    ("http", lambda: interface(http="127.0.0.1:0")),
    ("http", lambda: import_module("catalog_agent.http.app")),
    ("http", lambda: import_module("catalog_agent.http.server")),
    ("metrics", lambda: import_module("quorum.metrics")),
    ("metrics", lambda: import_module("quorum.cli.monitoring").Monitoring(None)._metrics()),
    ("metrics", lambda: import_module("rumor.metrics")),
    ("metrics", lambda: import_module("catalog.metrics")),
    ("patroni", lambda: import_module("quorum_patroni.__main__").main(["install"])),
    ("patterns", lambda: import_module("catalog_agent.patterns").Pattern("a")),
]


def complaint(use: Callable[[], object]) -> str:
    """Return what a function raises, returns or writes to standard error."""
    with redirect_stderr(StringIO()) as written:
        try:
            return f"{use()} {written.getvalue()}"
        except Exception as error:  # noqa: BLE001 - each has its own type
            return str(error)


def main() -> None:
    sys.modules.update(dict.fromkeys(OPTIONAL))  # type: ignore[arg-type]
    for name in re.findall(r"automodule:: (\S+)", (ROOT / "docs" / "reference.md").read_text()):
        if not name.endswith(".metrics") and not ADAPTERS.search(name):
            exec(f"from {name} import *", {})

    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert {extra for extra, _ in USES} == project["optional-dependencies"].keys() - {"agent"}
    for extra, use in USES:
        said = complaint(use)
        assert f"pip install 'quorumkit[{extra}]'" in said, f"{extra}: {said}"


if __name__ == "__main__":
    main()
