#!/usr/bin/env bash
# Litestar 2.25.0: adding an unrelated dependency disables the timeout that another one has set.
#
# A handler's only dependency is entered in the handler's task. With a second one, even one that
# only yields a constant, each is entered in a helper task that ends before the handler begins.
# Whatever the first dependency has tied to its task then misses the handler: here a context
# variable and `asyncio.timeout`, and for us a lock that cancels its holder when it is lost. The
# handler runs past the deadline, and the request succeeds. Observed with Python 3.11:
#   /one: same task: True, tenant: ann, cancelled by the timeout: True
#   /two: same task: False, tenant: None, cancelled by the timeout: False
#
# The script fails if the output is another one.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile \
    litestar==2.25.0 anyio==4.16.0

"$folder/venv/bin/python" - <<'PYTHON' | tee "$folder/output"
import asyncio
from collections.abc import AsyncGenerator
from contextvars import ContextVar

from litestar import Litestar, get
from litestar.di import NamedDependency, Provide
from litestar.testing import TestClient

TENANT = ContextVar("tenant", default=None)


async def limit_request() -> AsyncGenerator[object, None]:
    TENANT.set("ann")
    async with asyncio.timeout(1):
        yield asyncio.current_task()


async def constant() -> AsyncGenerator[int, None]:
    yield 42


async def work(entering_task: object) -> str:
    cancelled = False
    try:
        await asyncio.sleep(3)
    except asyncio.CancelledError:
        cancelled = True
    same = entering_task is asyncio.current_task()
    return f"same task: {same}, tenant: {TENANT.get()}, cancelled by the timeout: {cancelled}"


@get("/one")
async def one(limit: NamedDependency[object]) -> str:
    return await work(limit)


@get("/two")
async def two(limit: NamedDependency[object], number: NamedDependency[int]) -> str:
    return await work(limit)


dependencies = {"limit": Provide(limit_request), "number": Provide(constant)}
with TestClient(Litestar([one, two], dependencies=dependencies, logging_config=None)) as client:
    for path in ("/one", "/two"):
        print(f"{path}: {client.get(path).raise_for_status().text}")
PYTHON

if ! sed -n 's/^#   //p' "$0" | diff - "$folder/output"; then
    echo "The behaviour has changed." >&2
    exit 1
fi
