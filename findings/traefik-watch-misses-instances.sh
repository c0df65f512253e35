#!/usr/bin/env bash
# Traefik 3.7.1 with Consul 1.7.3: with `watch`, Traefik misses instances that have no checks.
#
# An instance of a known service moves to another external node. Neither node has a check. Traefik
# keeps the old address, although its refresh interval of a second is also set. It catches up only
# when something else changes, here a check that has nothing to do with the service.
#
# Observed, with the numbers of the machines:
#   at the start: Consul [1], Traefik [1]
#   after the move: Consul [2], Traefik [1]
#   after an unrelated check: Consul [2], Traefik [2]
#
# The script fails if the output differs. It needs micromamba.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
micromamba create --quiet --yes --prefix "$folder/env" --channel conda-forge consul=1.7.3 traefik=3.7.1 > /dev/null

(cd "$folder" && HOME=$folder PATH=$folder/env/bin:$PATH timeout 300 python3 -) <<'PYTHON' | tee "$folder/output"
import json
import socket
import subprocess
import time
from http.client import HTTPConnection
from pathlib import Path

listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(4)]
http, raft, gossip, dashboard = (sock.getsockname()[1] for sock in listeners)
for sock in listeners:
    sock.close()


def ask(port, method, path, body=None):
    connection = HTTPConnection("127.0.0.1", port)
    connection.request(method, path, None if body is None else json.dumps(body))
    response = connection.getresponse()
    return json.load(response) if response.status == 200 else None


def wait_for(port, path):
    for _ in range(600):
        try:
            if ask(port, "GET", path):
                return
        except OSError:
            pass
        time.sleep(0.1)
    raise TimeoutError(path)


def report(step):
    """Print the machines that Consul calls healthy, and those to which Traefik routes."""
    time.sleep(5)
    healthy = ask(http, "GET", "/v1/health/service/web?passing")
    service = ask(dashboard, "GET", "/api/http/services/web@consulcatalog")
    servers = service["loadBalancer"]["servers"] if service else []
    in_consul = sorted(int(entry["Node"]["Address"][-1]) for entry in healthy)
    in_traefik = sorted(int(server["url"].removesuffix(":80")[-1]) for server in servers)
    print(f"{step}: Consul {in_consul}, Traefik {in_traefik}")


def register(machine, **details):
    node = {"Node": f"machine-{machine}", "Address": f"127.0.0.{machine}"}
    assert ask(http, "PUT", "/v1/catalog/register", node | details)


ports = {"http": http, "server": raft, "serf_lan": gossip, "serf_wan": -1, "dns": -1, "grpc": -1}
Path("consul.json").write_text(json.dumps({"ports": ports, "disable_update_check": True}))
traefik = [
    "traefik",
    "--api.insecure",
    "--global.checkNewVersion=false",
    f"--entryPoints.traefik.address=127.0.0.1:{dashboard}",
    "--entryPoints.web.address=127.0.0.1:0",
    f"--providers.consulCatalog.endpoint.address=127.0.0.1:{http}",
    "--providers.consulCatalog.refreshInterval=1s",
    "--providers.consulCatalog.watch",
]
quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
processes = [subprocess.Popen(["consul", "agent", "-dev", "-config-file", "consul.json"], **quiet)]
try:
    wait_for(http, "/v1/health/state/passing")
    web = {"Service": "web", "Port": 80}
    register(1, Service=web)
    processes.append(subprocess.Popen(traefik, **quiet))
    wait_for(dashboard, "/api/http/services/web@consulcatalog")
    report("at the start")
    register(2, Service=web)
    assert ask(http, "PUT", "/v1/catalog/deregister", {"Node": "machine-1"})
    report("after the move")
    register(3, Check={"CheckID": "disk", "Name": "disk", "Status": "passing"})
    report("after an unrelated check")
finally:
    for process in processes:
        process.kill()
        process.wait()
PYTHON

if ! sed -n 's/^#   //p' "$0" | diff - "$folder/output"; then
    echo "The behaviour has changed." >&2
    exit 1
fi
