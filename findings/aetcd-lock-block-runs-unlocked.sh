#!/usr/bin/env bash
# aetcd 1.0.0: `async with client.lock(key)` runs its block without the lock after ten seconds.
#
# `Lock.acquire` returns False after its default timeout, and `Lock.__aenter__` ignores the result.
# So if a holder needs more than ten seconds, well within the default TTL of 60, a waiting client
# enters the critical section too, without an error.
#
# Observed:
#   both clients are in the block
#   the first holds the lock: True
#   the second holds the lock: False
#
# The script fails if the output differs. It needs micromamba.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
micromamba create --quiet --yes --prefix "$folder/env" --channel conda-forge etcd=3.4.16 > /dev/null
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check aetcd==1.0.0

output=$(cd "$folder" && no_proxy=127.0.0.1 venv/bin/python - <<'PYTHON'
import asyncio
import socket
import subprocess

import aetcd

with socket.create_server(("127.0.0.1", 0)) as listener:
    host, port = listener.getsockname()


async def main():
    async with aetcd.Client(host, port) as ann, aetcd.Client(host, port) as bob:
        await ann.channel.channel_ready()
        async with ann.lock(b"job") as first, bob.lock(b"job") as second:
            print("both clients are in the block")
            print("the first holds the lock:", await first.is_acquired())
            print("the second holds the lock:", await second.is_acquired())


url = f"http://{host}:{port}"
command = ["env/bin/etcd", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
command.append(f"--listen-peer-urls=http://{host}:0")
etcd = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
try:
    asyncio.run(asyncio.wait_for(main(), 90))
finally:
    etcd.kill()
    etcd.wait()
PYTHON
)
echo "$output"

expected='both clients are in the block
the first holds the lock: True
the second holds the lock: False'
[ "$output" = "$expected" ] || { echo "The behaviour has changed." >&2; exit 1; }
