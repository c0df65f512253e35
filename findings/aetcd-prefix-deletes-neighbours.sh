#!/usr/bin/env bash
# aetcd 1.0.0: `delete_prefix` also deletes other keys if the prefix ends with the byte 0xff.
#
# `prefix_range_end` increments the last byte below 0xff, but keeps the bytes after it. The range
# for the prefix 00ff therefore ends at 01ff instead of 01. With big-endian IDs in keys, deleting
# the keys of ID 255 also deletes those of IDs 256 to 510. `get_prefix` uses the same range.
#
# Observed:
#   before: [254, 255, 256, 510, 511]
#   after deleting 255: [254, 511]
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
    async with aetcd.Client(host, port) as client:
        await client.channel.channel_ready()
        for number in (254, 255, 256, 510, 511):
            await client.put(number.to_bytes(2, "big") + b"/name", b"%d" % number)
        print("before:", [int(item.value) for item in await client.get_all()])
        await client.delete_prefix((255).to_bytes(2, "big"))
        print("after deleting 255:", [int(item.value) for item in await client.get_all()])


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

expected='before: [254, 255, 256, 510, 511]
after deleting 255: [254, 511]'
[ "$output" = "$expected" ] || { echo "The behaviour has changed." >&2; exit 1; }
