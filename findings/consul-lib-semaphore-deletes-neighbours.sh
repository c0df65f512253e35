#!/usr/bin/env bash
# consul-lib 0.2.0: acquiring a semaphore deletes unrelated keys whose names begin like its prefix.
#
# `Semaphore.acquire` removes the keys of contenders that have died. It lists its prefix without a
# slash at the end, and deletes each key that no session holds. Consul's prefixes are plain text and
# not folders. So a semaphore for `jobs/db` also deletes `jobs/db-settings` and all of `jobs/dbt/`,
# without a message. Writing the prefix as `jobs/db/` does not help: the library removes the slash.
#
# Observed, with Consul 1.7.3:
#   before: ['jobs/db-settings', 'jobs/dbt/schedule', 'jobs/mail']
#   after: ['jobs/db/.lock', 'jobs/mail']
#
# The script fails if the output differs. It needs micromamba.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
micromamba create --quiet --yes --prefix "$folder/env" --channel conda-forge consul=1.7.3 > /dev/null
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check consul-lib==0.2.0 python-consul==1.1.0

output=$(cd "$folder" && PATH=$folder/env/bin:$PATH venv/bin/python - <<'PYTHON'
import json
import socket
import subprocess
import time
from http.client import HTTPConnection
from pathlib import Path

from consul import Consul
from consul_lib.semaphore import Semaphore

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


ports = {"http": http, "server": raft, "serf_lan": gossip, "serf_wan": -1, "dns": -1, "grpc": -1}
Path("consul.json").write_text(json.dumps({"ports": ports, "disable_update_check": True}))
command = ["consul", "agent", "-dev", "-config-file", "consul.json"]
consul = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
try:
    for _ in range(600):
        if is_ready():
            break
        time.sleep(0.1)
    for key in ("jobs/db-settings", "jobs/dbt/schedule", "jobs/mail"):
        ask("PUT", f"kv/{key}", "important")
    print("before:", ask("GET", "kv/?keys"))
    with Semaphore(Consul(host="127.0.0.1", port=http), "jobs/db/", 2, is_daemon=True):
        pass
    print("after:", ask("GET", "kv/?keys"))
finally:
    consul.kill()
    consul.wait()
PYTHON
)
echo "$output"

expected="before: ['jobs/db-settings', 'jobs/dbt/schedule', 'jobs/mail']
after: ['jobs/db/.lock', 'jobs/mail']"
[ "$output" = "$expected" ] || { echo "The behaviour has changed." >&2; exit 1; }
