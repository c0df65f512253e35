"""The workloads of the Consul comparison. In a request, `{n}` is the operation number."""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from typing import Any

from attrs import frozen

from benchmarks.agent.cluster import Cluster, Node, at
from quorum._cli.bench_harness.cluster import Failed

VALUE = "v" * 100
DNS_A, DNS_SRV = 1, 33
CHANGE_SECONDS = 0.1
HEARTBEAT_SERVICES = 200
READER_RULES = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'

Result = dict[str, float]


def request(node: Node, path: str, body: Any = None, *, want: str = "", times: int = 1) -> Any:
    """Return a GET, or with a body a PUT, whose answer must contain `want` so many times."""
    text = body if isinstance(body, str) else "" if body is None else json.dumps(body)
    method = "GET" if body is None else "PUT"
    found = {"Addr": at(node.http), "Method": method, "Path": path, "Body": text}
    return found | {"Want": want, "Times": times}


def instance(node: str, service: str, number: str = "{n}", tag: str = "v1") -> dict[str, Any]:
    """Return a registration with two tags, one pair of metadata and one passing check."""
    name = f"{service}-{number}"
    details = {"Port": 8080, "Tags": ["http", tag], "Meta": {"version": "1.2.3"}}
    check = {"CheckID": f"service:{name}", "Name": "alive", "Status": "passing", "ServiceID": name}
    is_numbered = node.endswith("{n}")  # an address is only data here: nothing is sent there
    return {
        "Node": node,
        "Address": "127.1.{n/250}.{n%250}" if is_numbered else "127.1.0.0",
        "Service": {"ID": name, "Service": service, **details},
        "Check": check,
    }


def register(cluster: Cluster, body: dict[str, Any]) -> Any:
    return request(cluster.leader, f"catalog/register?token={cluster.token}", body, want="true")


def service(cluster: Cluster, name: str, size: int) -> str:
    """Register a service with one instance on each node, and wait until a follower has it."""
    body = instance(name + "-{n}", name)
    cluster.load(Do=register(cluster, body), Count=size, Conns=min(size, 64))
    path = f"health/service/{name}?stale"
    cluster.wait(name, lambda: len(cluster.ask(cluster.follower, path)) == size)
    return name


def lookup(cluster: Cluster, name: str, size: int, query: str = "") -> Any:
    path = f"health/service/{name}{query}"
    return request(cluster.leader, path, want=f'"Service":"{name}"', times=size)


def health(cluster: Cluster, size: int) -> Result:
    name = service(cluster, f"web{size}", size)
    return cluster.load(Do=lookup(cluster, name, size, "?passing"))


def health_with_token(cluster: Cluster) -> Result:
    """Look up with a token that may only read services and nodes."""
    name = service(cluster, "web", 10)
    policy = cluster.ask(cluster.leader, "acl/policy", {"Name": "reader", "Rules": READER_RULES})
    token = cluster.ask(cluster.leader, "acl/token", {"Policies": [{"ID": policy["ID"]}]})
    return cluster.load(Do=lookup(cluster, name, 10, f"?passing&token={token['SecretID']}"))


def health_while_changing(cluster: Cluster) -> Result:
    """Look up while one instance gets a new tag ten times a second."""
    name = service(cluster, "changing", 10)
    with ThreadPoolExecutor() as threads:
        result = threads.submit(cluster.load, Do=lookup(cluster, name, 10, "?passing"))
        began = time.monotonic()
        for number in count(1):
            if result.done():
                break
            changed = instance(f"{name}-0", name, "0", f"v{number}")
            cluster.ask(cluster.leader, "catalog/register", changed)
            time.sleep(max(0.0, began + number * CHANGE_SECONDS - time.monotonic()))
    return result.result()


def dns(cluster: Cluster, kind: int) -> Result:
    name = service(cluster, "web10", 10)
    server = {"Addr": at(cluster.follower.dns)}
    return cluster.load("dns", Do=server, Name=f"{name}.service.consul", Type=kind, Recs=10)


def watch_service(cluster: Cluster) -> Result:
    """Change one instance of a service for which many connections have a blocking query."""
    name, mark = service(cluster, "watched", 10), str(time.time_ns())
    change = register(cluster, instance(f"{name}-0", name, "0", "change-{n}-of-" + mark))
    sizes = {"Watchers": cluster.sizes.watchers, "Count": cluster.sizes.changes}
    return cluster.load("fanout", Do=change, Watch=lookup(cluster, name, 10), Name=mark, **sizes)


def kv_put(cluster: Cluster) -> Result:
    put = request(cluster.leader, "kv/write/{n%1024}", VALUE[:-8] + "-{n}-", want="true")
    return cluster.load(Do=put, Conns=64, ReadBack=True)


def kv_get(cluster: Cluster, mode: str) -> Result:
    """Read 100 keys: stale at a follower, and otherwise at the leader."""
    node = cluster.follower if mode == "stale" else cluster.leader
    cluster.load(Do=request(cluster.leader, "kv/read/{n}", VALUE, want="true"), Count=100)
    cluster.wait("the keys", lambda: len(cluster.ask(node, "kv/read/?keys&stale")) == 100)
    want = f'"{base64.b64encode(VALUE.encode()).decode()}"'
    return cluster.load(Do=request(node, "kv/read/{n%100}?" + mode, want=want))


def heartbeat(cluster: Cluster) -> Result:
    """Pass the TTL checks of the client agent's services in turn."""
    agent = cluster.agent
    body = {"Name": "local{n}", "Port": 8080, "Check": {"TTL": "30m", "Status": "passing"}}
    shown = request(cluster.leader, "health/service/local{n}?passing", want='"service:local{n}"')
    add = request(agent, "agent/service/register", body)
    cluster.load(Do=add, Then=shown, Count=HEARTBEAT_SERVICES)
    path = f"agent/check/pass/service:local{{n%{HEARTBEAT_SERVICES}}}"
    return cluster.load(Do=request(agent, path, ""))


def catalog_register(cluster: Cluster) -> Result:
    """Register new instances of 20 services, 20 on each node."""
    result = cluster.load(Do=register(cluster, instance("host-{n/20}", "new{n%20}")), Conns=64)
    found = len(cluster.ask(cluster.leader, "catalog/service/new0?consistent"))
    if found != (result["total"] + 19) // 20:
        raise Failed(f"after {result['total']} registrations one service has {found} instances")
    return result


@frozen
class Workload:
    """A function that measures, and the figure of its result that counts."""

    measure: Callable[[Cluster], Result]
    figure: str = "per_s"
    acl: bool = False


WORKLOADS = {
    "kv-put-64": Workload(kv_put),
    "kv-get-consistent": Workload(partial(kv_get, mode="consistent")),
    "kv-get-stale": Workload(partial(kv_get, mode="stale")),
    "health-10": Workload(partial(health, size=10)),
    "health-10-changing": Workload(health_while_changing),
    "health-10-acl": Workload(health_with_token, acl=True),
    "health-500": Workload(partial(health, size=500)),
    "dns-a": Workload(partial(dns, kind=DNS_A)),
    "dns-srv": Workload(partial(dns, kind=DNS_SRV)),
    "watch-service": Workload(watch_service, figure="last_ms"),
    "heartbeat": Workload(heartbeat),
    "catalog-register": Workload(catalog_register),
}
