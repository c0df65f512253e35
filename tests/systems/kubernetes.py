"""Test both manifests on a real cluster: `python -m tests.systems.kubernetes CONTEXT`.

Under writes, each StatefulSet goes through a rollout, an eviction, a lost volume and a memory
limit, and the registry from three pods to five and back. After each step one more pod is stopped.
The other two must then accept writes, and have every write that was ever acknowledged.

The cluster needs both images, and ten volumes of 1 GiB. The script works in new namespaces, and
deletes each unless a check in it fails. It needs only Python and kubectl, and is not part of CI.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import PIPE
from typing import Any
from urllib.request import ProxyHandler, build_opener
from uuid import uuid4

ROOT = Path(__file__).resolve().parents[2]
CLIENT = Path(__file__).with_name("kubernetes_client.py").read_text()
MANIFESTS = {
    "notes": ROOT / "deploy/notes/kubernetes.yaml",
    "catalog": ROOT / "apps/agent/deploy/kubernetes.yaml",
}
URLS = {"notes": "http://notes:8000/notes", "catalog": "http://catalog:8500/v1/kv"}
TEST_TIMEOUT = 300
"""Seconds for anything that the script waits for."""
LARGE_STATE_KEYS = 5000
"""With this many keys, a server forks for its snapshots."""


class KubectlFailed(Exception):
    """The text is kubectl's error output."""


def wait_until(what: str, condition: Callable[[], object]) -> None:
    """Poll a condition. kubectl may fail meanwhile, for example because a pod does not exist."""
    deadline = time.monotonic() + TEST_TIMEOUT
    while time.monotonic() < deadline:
        with suppress(KubectlFailed):
            if condition():
                return
        time.sleep(1)
    assert condition(), f"waited {TEST_TIMEOUT} s until {what}"


class Cluster:
    """One StatefulSet and a client pod, in a namespace of their own."""

    def __init__(self, context: str, name: str) -> None:
        self.name, self.statefulset, self.url = name, f"statefulset/{name}", URLS[name]
        self.namespace = f"quorumkit-{name}-{uuid4().hex[:6]}"
        self.pods = [f"{name}-{number}" for number in range(3)]
        self.acknowledged: list[str] = []
        self._kubectl = ["kubectl", f"--context={context}", f"--namespace={self.namespace}"]

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        line = [*self._kubectl, *arguments]
        done = subprocess.run(
            line,
            input=stdin,
            capture_output=True,
            errors="replace",
            timeout=TEST_TIMEOUT,
            check=False,
        )
        if done.returncode:
            raise KubectlFailed(done.stderr)
        return done.stdout

    @contextmanager
    def in_background(self, *arguments: str) -> Iterator[subprocess.Popen[str]]:
        line = [*self._kubectl, *arguments]
        with subprocess.Popen(line, stdin=PIPE, stdout=PIPE, text=True) as process:
            try:
                yield process
            finally:
                process.kill()

    def get(self, resource: str) -> Any:
        return json.loads(self.kubectl("get", resource, "--output=json"))

    def client(self, *arguments: str, stdin: str = "") -> str:
        return self.kubectl(*client_command(*arguments), stdin=stdin)

    def deploy(self, image: str) -> None:
        self.kubectl("create", "namespace", self.namespace)
        wait_until("the namespace is usable", lambda: self.get("serviceaccount/default"))
        self.kubectl("create", "--filename=-", stdin=json.dumps(client_pod(image)))
        wait_until("the client runs", lambda: self.is_ready("client"))
        restricted = "pod-security.kubernetes.io/enforce=restricted"
        self.kubectl("label", "--overwrite", "namespace", self.namespace, restricted)
        secret = self.kubectl("exec", "client", "--", "quorum", "secret")
        source = "--from-file=secret=/dev/stdin"
        self.kubectl("create", "secret", "generic", self.name, source, stdin=secret.strip())
        manifest = MANIFESTS[self.name].read_text().replace(f"{self.name}:local", image)
        self.kubectl("apply", "--filename=-", stdin=manifest)
        self.wait_ready(3)

    def is_ready(self, name: str) -> bool:
        pod = self.get(f"pod/{name}")
        conditions = {
            condition["type"]: condition["status"]
            for condition in pod["status"].get("conditions", [])
        }
        return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]

    def wait_ready(self, replicas: int) -> None:
        """Wait until exactly this many pods exist, and all are up to date and ready."""

        def is_settled() -> bool:
            found = self.get(self.statefulset)
            status = found["status"]
            return (
                status.get("observedGeneration") == found["metadata"]["generation"]
                and replicas == status.get("replicas") == status.get("updatedReplicas")
                and all(self.is_ready(f"{self.name}-{number}") for number in range(replicas))
            )

        wait_until(f"{replicas} pods are ready", is_settled)

    def scale(self, replicas: int) -> None:
        self.kubectl("scale", self.statefulset, f"--replicas={replicas}")
        self.wait_ready(replicas)

    def evict(self, pod: str) -> bool:
        """Return whether the disruption budget has allowed the eviction."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"/api/v1/namespaces/{self.namespace}/pods/{pod}/eviction"
        try:
            self.kubectl("create", "--raw", path, "--filename=-", stdin=json.dumps(eviction))
        except KubectlFailed as error:
            if "disruption budget" not in str(error):
                raise
            return False
        return True

    def fill(self, count: int) -> int:
        """Attempt this many writes, and return the number that were acknowledged."""
        keys = json.loads(self.client("fill", self.url, str(count)))
        self.acknowledged += keys
        return len(keys)

    def run_under_writes(self, step: Callable[[Cluster], None]) -> None:
        began = time.monotonic()
        with self.in_background(*client_command("write", self.url)) as writer:
            assert writer.stdout.readline(), "the writer has not started"
            step(self)
            result = json.loads(writer.communicate(timeout=TEST_TIMEOUT)[0])
        assert result["keys"], "no write was acknowledged"
        self.acknowledged += result["keys"]
        print(
            f"{self.name}: {step.__name__}: {time.monotonic() - began:.0f} s, "
            f"{len(result['keys'])} writes, longest pause {result['pause']:.1f} s",
            flush=True,
        )

    def check_one_more_failure(self) -> None:
        """Scaling keeps the pod down, whereas a deleted one would return and hide a lost quorum."""
        self.scale(2)
        wait_until("two pods accept a write", lambda: self.fill(1))
        lost = json.loads(self.client("check", self.url, stdin=json.dumps(self.acknowledged)))
        assert not lost, f"{len(lost)} acknowledged writes are lost, such as {lost[0]}"
        self.scale(3)
        count = len(self.acknowledged)
        print(f"  two of three pods accept writes, and have all {count} so far", flush=True)


def client_command(*arguments: str) -> list[str]:
    return ["exec", "--stdin", "client", "--", "python", "-c", CLIENT, *arguments]


def client_pod(image: str) -> dict[str, Any]:
    security = {
        "runAsNonRoot": True,
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }
    command = ["sleep", "infinity"]
    container = {"name": "client", "image": image, "command": command, "securityContext": security}
    container["resources"] = {"requests": {"cpu": "100m"}}
    spec = {"containers": [container], "terminationGracePeriodSeconds": 1}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client"}, "spec": spec}


# The steps.


def rollout(cluster: Cluster) -> None:
    cluster.kubectl("rollout", "restart", cluster.statefulset)
    cluster.wait_ready(3)


def eviction(cluster: Cluster) -> None:
    wait_until("an eviction is allowed", lambda: cluster.evict(cluster.pods[0]))
    assert not cluster.evict(cluster.pods[1]), "the disruption budget has allowed two evictions"
    cluster.wait_ready(3)


def lost_volume(cluster: Cluster) -> None:
    pod = cluster.pods[1]
    claim = f"pvc/data-{pod}"
    old = cluster.get(claim)["metadata"]["uid"]
    cluster.kubectl("delete", claim, "--wait=false")
    cluster.kubectl("delete", "pod", pod)
    cluster.wait_ready(3)
    assert old != cluster.get(claim)["metadata"]["uid"], "the pod has kept its volume"


def five_pods_and_back(cluster: Cluster) -> None:
    def voters() -> int:
        text = cluster.client("get", "http://catalog:8500/v1/operator/raft/configuration")
        return sum(server["Voter"] for server in json.loads(text)["Servers"])

    cluster.scale(5)
    wait_until("there are five voters", lambda: voters() == 5)
    cluster.scale(3)
    for pod in ("catalog-3", "catalog-4"):
        cluster.kubectl("exec", "catalog-0", "--", "catalog", "operator", "remove", pod)
    wait_until("there are three voters", lambda: voters() == 3)


def memory_limit(cluster: Cluster) -> None:
    """Set a limit that leaves no room for a fork. Each server must say so, and none may die."""
    while len(cluster.acknowledged) < LARGE_STATE_KEYS:
        assert cluster.fill(500), "no write was acknowledged"
    limit = f"memory={max(tight_limit_kib(cluster, pod) for pod in cluster.pods)}Ki"
    cluster.kubectl("set", "resources", cluster.statefulset, "--limits", limit, "--requests", limit)
    cluster.wait_ready(3)

    def have_all_avoided_a_fork() -> bool:
        cluster.fill(500)  # writes lead to digests and snapshots
        return all("no room for a fork" in cluster.kubectl("logs", pod) for pod in cluster.pods)

    wait_until("each server has avoided a fork", have_all_avoided_a_fork)
    for pod in cluster.pods:
        (status,) = cluster.get(f"pod/{pod}")["status"]["containerStatuses"]
        assert not status["restartCount"], f"{pod} has died with {limit}: {status['lastState']}"


def tight_limit_kib(cluster: Cluster, pod: str) -> int:
    """Return what the pod's processes use, plus the size of the largest as headroom."""
    text = cluster.kubectl("exec", pod, "--", "sh", "-c", "cat /proc/[0-9]*/status || true")
    sizes = [int(size) for size in re.findall(r"RssAnon:\s+(\d+)", text)]
    return sum(sizes) + max(sizes)


def check_web_page(cluster: Cluster) -> None:
    with cluster.in_background("port-forward", "service/catalog", ":8500") as forward:
        (address,) = re.findall(r"Forwarding from (\S+)", forward.stdout.readline())
        with build_opener(ProxyHandler({})).open(f"http://{address}/ui/", timeout=30) as page:
            assert b"<html" in page.read()
    print("catalog: port-forward reaches the web page", flush=True)


STEPS = {
    "notes": (rollout, eviction, lost_volume, memory_limit),
    "catalog": (rollout, eviction, five_pods_and_back, lost_volume, memory_limit),
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.systems.kubernetes", description=__doc__)
    parser.add_argument("context", help="a name from `kubectl config get-contexts`")
    parser.add_argument("--only", choices=list(MANIFESTS), help="test one manifest")
    for name in MANIFESTS:
        parser.add_argument(f"--{name}-image", default=f"{name}:local", help="default: %(default)s")
    options = parser.parse_args()
    for name in [options.only] if options.only else MANIFESTS:
        cluster = Cluster(options.context, name)
        print(f"{name}: deploying to {cluster.namespace}, which stays after a failure", flush=True)
        cluster.deploy(getattr(options, f"{name}_image"))
        if name == "catalog":
            check_web_page(cluster)
        for step in STEPS[name]:
            cluster.run_under_writes(step)
            cluster.check_one_more_failure()
        cluster.kubectl("delete", "namespace", cluster.namespace, "--wait=false")
    print("All checks passed.")


if __name__ == "__main__":
    main()
