#!/usr/bin/env bash
# PySyncObj 0.3.17: after one ReplSet.pop(), the replicas of the set have different elements.
#
# `pop` is replicated as "remove an arbitrary element". Each server then runs set.pop() on its own
# set. Which element that is depends on the hashes of strings, which Python randomizes in each
# process. Nothing reports the difference, and it stays for ever.
#
# Three servers on loopback hold alpha, beta, gamma, delta and epsilon, and server 0 calls pop().
# The hash seeds are fixed here, so that the output is always the same. Observed with Python 3.11:
#   server 0 lacks alpha
#   server 1 lacks gamma
#   server 2 lacks gamma
#
# The script fails if all servers remove the same element.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check pysyncobj==0.3.17

cat > "$folder/server.py" <<'PYTHON'
import sys
import time

from pysyncobj import SyncObj
from pysyncobj.batteries import ReplSet

NAMES = {"alpha", "beta", "gamma", "delta", "epsilon"}

number, addresses = int(sys.argv[1]), sys.argv[2:]
others = [peer for peer in addresses if peer != addresses[number]]
replica = ReplSet()
server = SyncObj(addresses[number], others, consumers=[replica])
server.waitReady()
if number == 0:
    for name in sorted(NAMES):
        replica.add(name, sync=True, timeout=30)
    replica.pop(sync=True, timeout=30)
    replica.add("end", sync=True, timeout=30)
deadline = time.monotonic() + 30
while "end" not in replica:
    if time.monotonic() > deadline:
        sys.exit(f"server {number} did not receive all commands")
    time.sleep(0.05)
print(f"server {number} lacks", *sorted(NAMES - replica.rawData()), flush=True)
time.sleep(2)  # the other servers need a majority until they are done
PYTHON

addresses=$(python3 - <<'PYTHON'
import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
print(*(f"127.0.0.1:{sock.getsockname()[1]}" for sock in sockets))
PYTHON
)
processes=()
for number in 0 1 2; do
    # shellcheck disable=SC2086  # three arguments
    PYTHONHASHSEED=$((number + 1)) "$folder/venv/bin/python" "$folder/server.py" "$number" $addresses \
        > "$folder/$number" &
    processes+=($!)
done
for process in "${processes[@]}"; do wait "$process"; done

cat "$folder"/[012]
if [ "$(cut -d' ' -f4 "$folder"/[012] | sort -u | wc -l)" = 1 ]; then
    echo "The behaviour has changed: all servers removed the same element." >&2
    exit 1
fi
