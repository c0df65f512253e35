#!/usr/bin/env bash
# httpx 0.29.0 with httpcore 1.0.9: the class of an error of TLS depends on the event loop.
#
# With TLS 1.3 a client learns only at its first read that the server wants a certificate. The
# blocking client and the one under trio then raise `httpx.ReadError`. Under asyncio the error of
# the module `ssl` passes, which is no `httpx.HTTPError`. So code that fails over to another server
# after an `httpx.TransportError` does not do so there. Observed with Python 3.11:
#   blocking: httpx.ReadError
#   trio: httpx.ReadError
#   asyncio: ssl.SSLError
#
# The script fails if the output is another one.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile \
    httpx==0.29.0 httpcore==1.0.9 anyio==4.16.0 trio==0.35.0 trustme==1.2.1

"$folder/venv/bin/python" - <<'PYTHON' | tee "$folder/output"
import asyncio
import socket
import ssl
import threading
from contextlib import suppress

import httpx
import trio
import trustme

authority = trustme.CA()
server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
authority.issue_cert("127.0.0.1").configure_cert(server)
authority.configure_trust(server)
authority.configure_trust(client)
server.verify_mode, server.minimum_version = ssl.CERT_REQUIRED, ssl.TLSVersion.TLSv1_3
listener = socket.create_server(("127.0.0.1", 0))
url = f"https://127.0.0.1:{listener.getsockname()[1]}/"


def serve():
    kept = []  # a reset must not overtake the alert
    while True:
        connection, _ = listener.accept()
        kept.append(server.wrap_socket(connection, server_side=True, do_handshake_on_connect=False))
        with suppress(ssl.SSLError):
            kept[-1].do_handshake()


async def get():
    async with httpx.AsyncClient(verify=client, trust_env=False, timeout=30) as http:
        await http.get(url)


threading.Thread(target=serve, daemon=True).start()
calls = {
    "blocking": lambda: httpx.get(url, verify=client, trust_env=False, timeout=30),
    "trio": lambda: trio.run(get),
    "asyncio": lambda: asyncio.run(get()),
}
for name, call in calls.items():
    try:
        call()
    except Exception as error:
        print(f"{name}: {type(error).__module__}.{type(error).__name__}")
PYTHON

if ! sed -n 's/^#   //p' "$0" | diff - "$folder/output"; then
    echo "The behaviour has changed." >&2
    exit 1
fi
