#!/usr/bin/env bash
# asgiref 3.14.0: `WsgiToAsgi` serves one request at a time in each process.
#
# The adapter runs the WSGI application through `sync_to_async`, whose default sends all calls to
# one shared thread. Concurrent requests therefore wait for each other, although WSGI's environment
# says that the server is multithreaded. So one slow view delays all others of a Flask application
# under an ASGI server. Observed with Python 3.11, for eight concurrent requests:
#   wsgi.multithread: True, threads: 1, most requests at a time: 1
#
# The script fails if the output is another one.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile asgiref==3.14.0

"$folder/venv/bin/python" - <<'PYTHON' | tee "$folder/output"
import asyncio
import threading
import time

from asgiref.wsgi import WsgiToAsgi

running, counts, threads, flags = [], [], set(), set()


def site(environ, start_response):
    flags.add(environ["wsgi.multithread"])
    threads.add(threading.get_ident())
    running.append(None)
    counts.append(len(running))
    time.sleep(0.2)
    running.pop()
    start_response("200 OK", [])
    return [b"hello"]


async def receive():
    return {"type": "http.request"}


async def send(message):
    pass


async def main():
    app = WsgiToAsgi(site)
    scope = {"type": "http", "http_version": "1.1", "method": "GET", "path": "/"}
    scope |= {"query_string": b"", "headers": []}
    await asyncio.gather(*(app(scope, receive, send) for _ in range(8)))


asyncio.run(main())
print(
    f"wsgi.multithread: {all(flags)}, threads: {len(threads)}, "
    f"most requests at a time: {max(counts)}"
)
PYTHON

if ! sed -n 's/^#   //p' "$0" | diff - "$folder/output"; then
    echo "The behaviour has changed." >&2
    exit 1
fi
