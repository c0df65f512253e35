#!/usr/bin/env bash
# Vault 2.0.1 with Consul 1.7.3: a sealed Vault that starts is listed as a healthy standby for a moment.
#
# Vault's manual says that sealed nodes mark themselves as unhealthy, so that service discovery does
# not return them. But Vault registers its service in one request, and the check in a second one.
# Consul counts a service without checks as passing. So between the two requests, clients and load
# balancers that watch the healthy instances get a node that can only answer with errors. Consul's API
# accepts a service together with its check, which would leave no gap.
#
# A relay on loopback passes Vault's requests to Consul. After each registration it asks Consul for
# the healthy instances. This Vault has never been initialized.
#
# Observed:
#   after agent/service/register: healthy=[['standby']]
#   after agent/check/register: healthy=[]
#
# The script fails if the output differs. It needs micromamba.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
micromamba create --quiet --yes --prefix "$folder/env" --channel conda-forge consul=1.7.3 vault=2.0.1 > /dev/null

output=$(cd "$folder" && HOME=$folder PATH=$folder/env/bin:$PATH timeout 300 python3 - <<'PYTHON'
import json
import socket
import subprocess
import time
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import Queue
from threading import Thread

listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(5)]
http, raft, gossip, vault, vault_cluster = (sock.getsockname()[1] for sock in listeners)
for sock in listeners:
    sock.close()
observations = Queue()


def ask(method, path, body=None):
    connection = HTTPConnection("127.0.0.1", http)
    connection.request(method, path, body)
    response = connection.getresponse()
    return response.status, response.read()


def is_ready():
    try:
        return b"serfHealth" in ask("GET", "/v1/health/state/passing")[1]
    except OSError:
        return False


class Relay(BaseHTTPRequestHandler):
    """Passes requests to Consul, and notes the healthy instances after each registration."""

    def do_PUT(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, answer = ask(self.command, self.path, body)
        call = self.path.removeprefix("/v1/").partition("?")[0]
        if call.endswith("/register"):
            healthy = json.loads(ask("GET", "/v1/health/service/vault?passing")[1])
            tags = [entry["Service"]["Tags"] for entry in healthy]
            observations.put(f"after {call}: healthy={tags}")
        self.send_response(status)
        self.end_headers()
        self.wfile.write(answer)

    do_GET = do_PUT

    def log_message(self, *_):
        """Print nothing."""


relay = ThreadingHTTPServer(("127.0.0.1", 0), Relay)
Thread(target=relay.serve_forever, daemon=True).start()
ports = {"http": http, "server": raft, "serf_lan": gossip, "serf_wan": -1, "dns": -1, "grpc": -1}
Path("consul.json").write_text(json.dumps({"ports": ports, "disable_update_check": True}))
listener = {"address": f"127.0.0.1:{vault}", "cluster_address": f"127.0.0.1:{vault_cluster}"}
Path("vault.json").write_text(json.dumps({
    "disable_mlock": True,
    "api_addr": f"http://127.0.0.1:{vault}",
    "storage": {"inmem_ha": {}},
    "service_registration": {"consul": {"address": f"127.0.0.1:{relay.server_port}"}},
    "listener": {"tcp": listener | {"tls_disable": True}},
}))

quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
processes = [subprocess.Popen(["consul", "agent", "-dev", "-config-file", "consul.json"], **quiet)]
try:
    for _ in range(600):
        if is_ready():
            break
        time.sleep(0.1)
    processes.append(subprocess.Popen(["vault", "server", "-config", "vault.json"], **quiet))
    for _ in range(2):
        print(observations.get(timeout=90))
finally:
    for process in processes:
        process.kill()
        process.wait()
PYTHON
)
echo "$output"

expected="after agent/service/register: healthy=[['standby']]
after agent/check/register: healthy=[]"
[ "$output" = "$expected" ] || { echo "The behaviour has changed." >&2; exit 1; }
