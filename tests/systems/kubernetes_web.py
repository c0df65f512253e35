"""Test services without agents on a real cluster: `python -m tests.systems.kubernetes_web CONTEXT`.

The script deploys the registry's servers with the providers and the consumer of `web.yaml`, and a
second consumer that sends POST. While both call, it rolls the providers and the servers, deletes
and kills a provider's pod, and replaces the consumer's pod while all servers are down. No call may
fail, except a POST that is in flight at the killed pod.

The cluster needs both images, and four volumes of 1 GiB. The script works in a new namespace, and
deletes it unless a check fails. It needs only Python and kubectl, and is not part of CI.
"""

from __future__ import annotations

import argparse
import json
import time
from collections.abc import Callable
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from threading import Thread
from typing import Any

from tests.systems.kubernetes import ROOT, TEST_TIMEOUT, Cluster, client_pod, rollout, wait_until

MANIFEST = ROOT / "apps/agent/deploy/web.yaml"
POSTER = Path(__file__).with_name("kubernetes_poster.py").read_text()
POSTER_THREADS = 4
CONSUMER = "consumer-0"
AFTERMATH_SECONDS = 35
"""The calls go on for this long after each step, which outlasts a TTL and a DNS cache."""
KILLED = 137
"""The exit status after SIGKILL."""
KILL_PID_1 = """
import resource, time
resource.prlimit(1, resource.RLIMIT_CPU, (0, 0))
time.sleep(60)
"""
"""PID 1 ignores a SIGKILL from its own container, but not the one that the kernel sends for this
limit. The program then dies with the container. Even a forced deletion would send SIGTERM first."""


class Calls:
    """The calls of one consumer, according to the log of its pod."""

    def __init__(self, cluster: Cluster, pod: str) -> None:
        self._cluster = cluster
        self._pod = pod
        self._lines: list[str] = []
        self._reported = 0

    def follow(self) -> None:
        """Collect the log until the container exits, and wait for its first answer."""

        def collect() -> None:
            with self._cluster.in_background("logs", "--follow", "--timestamps", self._pod) as log:
                for line in log.stdout:
                    self._lines.append(line.rstrip())

        wait_until(f"{self._pod} runs", lambda: self._cluster.is_ready(self._pod))
        Thread(target=collect, daemon=True).start()
        self.wait_for_answer()

    def wait_for_answer(self) -> None:
        known = len(self._lines)

        def is_answered() -> bool:
            # The tutorial's consumer handles no errors, so it exits at the first failed call.
            (status,) = self._cluster.get(f"pod/{self._pod}")["status"]["containerStatuses"]
            assert not status["restartCount"], "\n".join(self._lines[-50:])
            return any(" answered" in line for line in self._lines[known:])

        wait_until(f"{self._pod} gets an answer", is_answered)

    def report(self) -> int:
        """Print what has happened since the last report, and return the number of failed calls."""
        self.wait_for_answer()
        lines = self._lines[self._reported :]
        self._reported += len(lines)
        answers: list[float] = []
        failures = 0
        for line in lines:
            timestamp, _, text = line.partition(" ")
            if text.startswith("answered"):
                answers.append(datetime.fromisoformat(timestamp).timestamp())
            else:
                failures += text.startswith("failed")
                print(f"    {line}")
        pause = max((after - before for before, after in pairwise(answers)), default=0)
        counts = f"{len(answers)} answered, {failures} failed"
        print(f"  {self._pod}: {counts}, longest pause {pause:.1f} s", flush=True)
        return failures


class Site:
    """The servers, the providers and both consumers."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.consumer = Calls(cluster, CONSUMER)
        self.poster = Calls(cluster, "poster")

    def deploy(self, image: str) -> None:
        manifest = MANIFEST.read_text().replace("web:local", image)
        self.cluster.kubectl("apply", "--filename=-", stdin=manifest)
        self.wait_for_providers()
        self.cluster.kubectl("create", "--filename=-", stdin=json.dumps(self._poster_pod(image)))
        # The first consumer may have given up before any provider existed.
        self.cluster.kubectl("delete", "pod", CONSUMER)
        self.consumer.follow()
        self.poster.follow()

    def _poster_pod(self, image: str) -> dict[str, Any]:
        (consumer,) = self.cluster.get(f"pod/{CONSUMER}")["spec"]["containers"]
        pod = client_pod(image)
        pod["metadata"]["name"] = "poster"
        (container,) = pod["spec"]["containers"]
        container["command"] = ["python", "-c", POSTER, str(POSTER_THREADS)]
        container["env"] = [
            variable for variable in consumer["env"] if variable["name"] != "CATALOG_CACHE_DIR"
        ]
        return pod

    def providers(self) -> list[str]:
        names = "--output=jsonpath={.items[*].metadata.name}"
        return self.cluster.kubectl("get", "pods", "--selector=app=web", names).split()

    def wait_for_providers(self) -> None:
        """Wait until the old pods are gone, and the new ones are ready."""
        self.cluster.kubectl("rollout", "status", "deployment/web", f"--timeout={TEST_TIMEOUT}s")
        replicas = self.cluster.get("deployment/web")["spec"]["replicas"]

        def is_settled() -> bool:
            pods = self.providers()
            return len(pods) == replicas and all(map(self.cluster.is_ready, pods))

        wait_until("the providers are ready", is_settled)

    def run(self, step: Callable[[Site], None]) -> None:
        print(step.__name__, flush=True)
        step(self)
        time.sleep(AFTERMATH_SECONDS)
        failures = self.consumer.report() + self.poster.report()
        in_flight = POSTER_THREADS if step is kill_a_provider else 0
        assert failures <= in_flight, f"{failures} calls have failed"


# The steps.


def roll_the_providers(site: Site) -> None:
    site.cluster.kubectl("rollout", "restart", "deployment/web")
    site.wait_for_providers()


def roll_the_servers(site: Site) -> None:
    rollout(site.cluster)


def delete_a_provider(site: Site) -> None:
    site.cluster.kubectl("delete", "pod", site.providers()[0])
    site.wait_for_providers()


def kill_a_provider(site: Site) -> None:
    """The provider cannot deregister, and its address stops answering while it is still listed."""
    pod = site.providers()[0]
    with site.cluster.in_background("exec", pod, "--", "python", "-c", KILL_PID_1) as kill:
        assert kill.wait(TEST_TIMEOUT) == KILLED, "the provider has survived"
    site.cluster.kubectl("delete", "pod", pod, "--force", "--grace-period=0")
    site.wait_for_providers()


def stop_all_servers(site: Site) -> None:
    site.cluster.kubectl("scale", site.cluster.statefulset, "--replicas=0")
    wait_until("no server is left", lambda: "catalog-" not in site.cluster.kubectl("get", "pods"))


def replace_the_consumer(site: Site) -> None:
    site.cluster.kubectl("delete", "pod", CONSUMER)
    site.consumer.follow()


def roll_the_providers_without_servers(site: Site) -> None:
    """A new pod cannot register, so the old ones must stay."""
    old = set(site.providers())
    site.cluster.kubectl("rollout", "restart", "deployment/web")
    time.sleep(AFTERMATH_SECONDS)
    assert old < set(site.providers()), "the rollout has not waited for the servers"


def start_the_servers(site: Site) -> None:
    """The rollout now finishes, so each consumer must switch to the current list."""
    site.cluster.scale(3)
    site.wait_for_providers()


STEPS = (
    roll_the_providers,
    roll_the_servers,
    delete_a_provider,
    kill_a_provider,
    stop_all_servers,
    replace_the_consumer,
    roll_the_providers_without_servers,
    start_the_servers,
)


def main() -> None:
    program = "python -m tests.systems.kubernetes_web"
    parser = argparse.ArgumentParser(prog=program, description=__doc__)
    parser.add_argument("context", help="a name from `kubectl config get-contexts`")
    for name in ("catalog", "web"):
        parser.add_argument(f"--{name}-image", default=f"{name}:local", help="default: %(default)s")
    options = parser.parse_args()
    cluster = Cluster(options.context, "catalog")
    print(f"deploying to {cluster.namespace}, which stays after a failure", flush=True)
    cluster.deploy(options.catalog_image)
    site = Site(cluster)
    site.deploy(options.web_image)
    for step in STEPS:
        site.run(step)
    cluster.kubectl("delete", "namespace", cluster.namespace, "--wait=false")
    print("All checks passed.")


if __name__ == "__main__":
    main()
