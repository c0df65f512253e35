"""The faults. Each gets the hosts with the leader first, and ends before it returns."""

from __future__ import annotations

import time

from benchmarks.hosts import Host
from tests.partitions.cluster import Cluster

FAULT_SECONDS = 3.0
"""The time for which a fault lasts at least: six election timeouts."""


def leader_in_minority(cluster: Cluster, hosts: list[Host]) -> None:
    """A full partition, after which the majority must elect a leader."""
    minority, majority = _split(hosts)
    _partition(cluster, minority, majority, working=majority)


def leader_in_majority(cluster: Cluster, hosts: list[Host]) -> None:
    """A full partition that cuts off followers."""
    minority, majority = _split(hosts[::-1])
    _partition(cluster, minority, majority, working=majority)


def leader_cannot_send(cluster: Cluster, hosts: list[Host]) -> None:
    """A one-way partition: the leader's side still receives packets."""
    minority, majority = _split(hosts)
    _partition(cluster, minority, majority, working=majority, one_way=True)


def leader_cannot_receive(cluster: Cluster, hosts: list[Host]) -> None:
    """A one-way partition: the packets of the leader's side still arrive."""
    minority, majority = _split(hosts)
    _partition(cluster, majority, minority, working=majority, one_way=True)


def bridge(cluster: Cluster, hosts: list[Host]) -> None:
    """Two sides that reach only one follower between them, and are each a majority with it."""
    left, (middle, *right) = _split(hosts)
    _partition(cluster, left, right, working=[middle])


def kill_minority(cluster: Cluster, hosts: list[Host]) -> None:
    """SIGKILL for the leader, and for as many followers as the cluster can spare."""
    minority, majority = _split(hosts)
    _kill(cluster, minority, working=majority)


def kill_all(cluster: Cluster, hosts: list[Host]) -> None:
    """SIGKILL for all servers."""
    _kill(cluster, hosts, working=[])


FAULTS = (
    leader_in_minority,
    leader_in_majority,
    leader_cannot_send,
    leader_cannot_receive,
    bridge,
    kill_minority,
    kill_all,
)


def _split(hosts: list[Host]) -> tuple[list[Host], list[Host]]:
    return hosts[: len(hosts) // 2], hosts[len(hosts) // 2 :]


def _partition(
    cluster: Cluster,
    sources: list[Host],
    targets: list[Host],
    *,
    working: list[Host],
    one_way: bool = False,
) -> None:
    for host in sources:
        host.cut_off(*targets, one_way=one_way)
    time.sleep(FAULT_SECONDS)
    cluster.expect_progress(working)
    for host in sources:
        host.reconnect(*targets, one_way=one_way)


def _kill(cluster: Cluster, victims: list[Host], *, working: list[Host]) -> None:
    for host in victims:
        host.kill()
    cluster.expect_progress(working)
    for host in victims:
        cluster.start(host)
