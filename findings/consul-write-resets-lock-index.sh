#!/usr/bin/env bash
# Consul 1.7.3: a plain write sets a key's LockIndex back to 0, even while the lock is held.
#
# Consul documents LockIndex as the number of times that a key has been acquired, and offers it as
# part of a sequencer, with which other systems can reject an earlier holder. But a write without
# `?acquire`, such as `consul kv put`, keeps the key's session and forgets the number. So the
# sequencer of the present holder no longer matches, and the next holder gets a lower number than
# those before it. A system that uses the number as a fencing token then prefers the earlier holder.
#
# Three sessions hold a lock one after the other. The second one writes the key's value meanwhile.
#
# Observed:
#   first holder: LockIndex=1 locked=True
#   second holder: LockIndex=2 locked=True
#   after its write: LockIndex=0 locked=True
#   third holder: LockIndex=1 locked=True
#
# The script fails if the output differs. It needs micromamba.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
micromamba create --quiet --yes --prefix "$folder/env" --channel conda-forge consul=1.7.3 > /dev/null

output=$(cd "$folder" && PATH=$folder/env/bin:$PATH python3 - <<'PYTHON'
import json
import socket
import subprocess
import time
from http.client import HTTPConnection
from pathlib import Path

listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
http, raft, gossip = (sock.getsockname()[1] for sock in listeners)
for sock in listeners:
    sock.close()


def ask(method, path, body=None):
    connection = HTTPConnection("127.0.0.1", http, timeout=60)
    connection.request(method, f"/v1/{path}", body)
    return json.load(connection.getresponse())


def is_ready():
    try:
        return ask("GET", "health/state/passing")
    except (OSError, ValueError):
        return False


def show(when):
    (key,) = ask("GET", "kv/leader")
    print(f"{when}: LockIndex={key['LockIndex']} locked={'Session' in key}")


def acquire(who):
    session = ask("PUT", "session/create")["ID"]
    assert ask("PUT", f"kv/leader?acquire={session}")
    show(who)
    return session


ports = {"http": http, "server": raft, "serf_lan": gossip, "serf_wan": -1, "dns": -1, "grpc": -1}
Path("consul.json").write_text(json.dumps({"ports": ports, "disable_update_check": True}))
command = ["consul", "agent", "-dev", "-config-file", "consul.json"]
consul = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
try:
    for _ in range(600):
        if is_ready():
            break
        time.sleep(0.1)
    first = acquire("first holder")
    ask("PUT", f"kv/leader?release={first}")
    second = acquire("second holder")
    ask("PUT", "kv/leader", "progress")
    show("after its write")
    ask("PUT", f"kv/leader?release={second}")
    acquire("third holder")
finally:
    consul.kill()
    consul.wait()
PYTHON
)
echo "$output"

expected='first holder: LockIndex=1 locked=True
second holder: LockIndex=2 locked=True
after its write: LockIndex=0 locked=True
third holder: LockIndex=1 locked=True'
[ "$output" = "$expected" ] || { echo "The behaviour has changed." >&2; exit 1; }
