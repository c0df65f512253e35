"""What a platform and its operators do to a cluster. They know only what the probes tell them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio
from attrs import evolve

from catalog import Indeterminate, Unavailable
from catalog.operator import Operator
from quorum._cli import recover
from quorum.lowlevel import Members
from quorum.storage._disk import RealDisk
from tests.simulation.api.checks import require
from tests.simulation.platform.deployment import WAIT_MAX, Deployment
from tests.simulation.platform.ledger import RECOVERY_INDEXES, Caller
from tests.simulation.platform.pods import Pod

Step = Callable[[Deployment], Awaitable[None]]

# The first start.


async def start_together(cluster: Deployment) -> None:
    """Three servers start, as in our manifest."""
    await cluster.start([cluster.add_server() for _ in range(3)])


async def start_with_a_loss(cluster: Deployment) -> None:
    """One of them is replaced at some moment of the first start, and returns empty."""
    first, second, third = [cluster.add_server() for _ in range(3)]
    early = [first, second, third][: cluster.random.choice((2, 3))]
    await cluster.start(early)
    await trio.sleep(cluster.random.uniform(0, 3))
    await cluster.stop([second])
    await cluster.start([_emptied(cluster, second), *([] if third in early else [third])])
    await _remove_unless_replaced(cluster)


async def start_alone(cluster: Deployment) -> None:
    """One server bootstraps the cluster, and two others join. It may keep `bootstrap_expect=1`."""
    initial_voter = cluster.add_server(expect=1)
    initial_voter.start()
    await cluster.wait_ready()
    initial_voter.config = evolve(
        initial_voter.config, bootstrap_expect=cluster.random.randrange(2)
    )
    await cluster.start([cluster.add_server(expect=0) for _ in range(2)])


# Later steps.


async def restart_all(cluster: Deployment) -> None:
    """All pods restart at once, and one server may have lost its volume."""
    pods = cluster.servers + cluster.agents[: cluster.random.randrange(2)]
    await cluster.stop(pods)
    _wipe_one(cluster)
    await trio.sleep(cluster.random.choice((0.0, 3.0, 20.0)))
    await cluster.start(pods)


async def drain(cluster: Deployment) -> None:
    """Machines with local volumes are drained. Each server goes once all probes pass."""
    for pod in cluster.random.sample(cluster.servers, 2):
        await cluster.wait_ready()
        await cluster.stop([pod])
        await trio.sleep(cluster.random.choice((0.0, 3.0)))
        _emptied(cluster, pod).start()
        await _remove_unless_replaced(cluster)


async def lose_server(cluster: Deployment) -> None:
    """A server is gone or cut off for a while. It keeps its vote, and health says what is safe."""
    pod, network = cluster.choose(), cluster.platform.network
    links = network.links_of(pod.host) if cluster.random.random() < 0.5 else []
    network.cut(links)
    await cluster.stop([] if links else [pod])
    await trio.sleep(cluster.random.choice((8.0, 40.0)))
    voters = await _voters(cluster)
    require(pod.name in voters, "A lost voter stays", f"{pod} is not among {voters}")
    report = await cluster.ask(Operator.health)
    require(not report.healthy, "One server can stop", f"all is said to be well without {pod}")
    network.heal(links)
    await cluster.start([] if links else [pod])


async def scale(cluster: Deployment) -> None:
    """The cluster grows to five servers. Then any two leave, or stop and are removed."""
    await cluster.start([cluster.add_server() for _ in range(2)])
    await cluster.random.choice((_shrink, _shrink_without_leaving))(cluster)


async def start_others_in_an_outage(cluster: Deployment) -> None:
    """While all servers are down, three empty ones start. Only a client agent knows better."""
    old = list(cluster.servers)
    await cluster.stop(old)
    await trio.sleep(cluster.random.choice((0.0, 30.0)))
    await cluster.start([cluster.add_server() for _ in range(3)])
    await trio.sleep(10.0)
    cluster.check_bootstrapped_once()
    await cluster.start(old)
    await _shrink(cluster)


async def swap_addresses(cluster: Deployment) -> None:
    """A cluster next door has the same names. Both restart, and get each other's addresses."""
    other = await _start_neighbour(cluster)
    moving = [cluster.servers, other.servers[: cluster.random.randint(1, 3)]]
    await cluster.stop(moving[0] + moving[1])
    _wipe_one(cluster)
    for pods in cluster.random.sample(moving, 2):
        await cluster.start(pods, reuse=True)
        await trio.sleep(cluster.random.choice((0.0, 12.0)))
    await cluster.wait_ready()
    await other.check()
    await other.stop(other.servers)


async def inherit_address(cluster: Deployment) -> None:
    """An empty server gets the address of its namesake next door, whose cluster still calls it."""
    other = await _start_neighbour(cluster)
    pod = cluster.random.choice(
        [server for server in cluster.servers if server.config.bootstrap_expect != 1]
    )
    namesake = next(
        (server for server in other.servers if server.name == pod.name), other.servers[0]
    )
    host = namesake.host
    await cluster.stop([pod, namesake])
    pod.wipe()
    pod.start(host=host)
    await trio.sleep(12.0)
    namesake.start()
    await other.wait_ready()
    other.check_bootstrapped_once()
    await other.stop(other.servers)


async def recover_from_survivor(cluster: Deployment) -> None:
    """Two servers are lost, and the third is recovered. Later the two return with their volumes."""
    ledger = cluster.ledger
    kept = set(ledger.known[-1])
    await trio.sleep(2.0)  # the survivor receives these orders
    survivor, *lost = cluster.random.sample(cluster.servers, 3)
    await cluster.stop(cluster.servers)
    first_index, disk = len(ledger.known) * RECOVERY_INDEXES, RealDisk()
    members = Members(voters=[survivor.name])
    plan = recover.plan_recovery(
        survivor.volume / "raft", members, disk=disk, first_index=first_index
    )
    recover.perform(plan, disk=disk)
    ledger.known.append(kept)
    cluster.servers = [survivor]
    survivor.start()
    await cluster.wait_ready()
    keep_names = cluster.random.random() < 0.5
    new = [cluster.add_server(name=pod.name if keep_names else "") for pod in lost]
    await cluster.start(new)
    await trio.sleep(cluster.random.choice((3.0, 12.0)))
    for pod in lost:
        pod.may_fail = True  # another server may have its name
    await cluster.start(lost)
    await trio.sleep(15.0)
    await cluster.stop(lost)


async def upgrade(cluster: Deployment) -> None:
    """Each server gets the second release once all probes pass. The clients keep the first."""
    cluster.release = cluster.platform.second
    for pod in cluster.random.sample(cluster.servers, 3):
        await cluster.wait_ready()
        await cluster.check_stop(pod)
        pod.release = cluster.release
        pod.start()


async def try_faulty_release(cluster: Deployment) -> None:
    """A release changes the default of a stored field. It is rolled back after a while."""
    pod = cluster.choose()
    await cluster.stop([pod])
    pod.release, pod.may_fail = cluster.platform.faulty, True
    pod.start()
    await trio.sleep(8.0)
    if not await pod.probe():
        await Caller(pod.name, cluster.ledger).read(pod, pod.release)
    await cluster.stop([pod])
    pod.release, pod.may_fail = cluster.release, False
    pod.start()


async def _start_neighbour(cluster: Deployment) -> Deployment:
    other = Deployment(f"neighbour{len(cluster.platform.network.services)}", cluster.platform)
    await start_together(other)
    await other.wait_ready()
    await Caller("a neighbour", other.ledger).write(other.servers[0], other.release)
    return other


def _emptied(cluster: Deployment, pod: Pod) -> Pod:
    """Return the empty successor of a stopped server. It may have another name."""
    if cluster.random.random() < 0.5:
        pod.wipe()
        return pod
    cluster.servers.remove(pod)
    return cluster.add_server()


def _wipe_one(cluster: Deployment) -> None:
    """Perhaps take the volume of one of the servers, which are all stopped.

    One that keeps `bootstrap_expect=1` is spared: it cannot tell this from its first start.
    """
    pod = cluster.random.choice(cluster.servers)
    if cluster.random.random() < 0.5 and pod.config.bootstrap_expect != 1:
        pod.wipe()


async def _shrink(cluster: Deployment) -> None:
    while len(cluster.servers) > 3:
        await cluster.wait_ready()
        pod = cluster.choose()
        await pod.leave()
        await cluster.stop([pod])
        cluster.servers.remove(pod)


async def _shrink_without_leaving(cluster: Deployment) -> None:
    await cluster.wait_ready()
    cluster.platform.note("servers stop without leaving")
    while len(cluster.servers) > 3:
        pod = cluster.choose()
        await cluster.stop([pod])
        cluster.servers.remove(pod)
    await trio.sleep(cluster.random.choice((0.0, 30.0)))
    voters = await _voters(cluster)
    require(len(voters) == 5, "A lost voter stays", f"only {voters} are left")
    await _remove_dead_voters(cluster)


async def _remove_unless_replaced(cluster: Deployment) -> None:
    """Remove a new server's predecessor if the settings leave that to the operator."""
    if not cluster.autopilot.remove_lost or cluster.autopilot.voters_min > len(cluster.servers):
        await cluster.wait_ready()
        await _remove_dead_voters(cluster)


async def _remove_dead_voters(cluster: Deployment) -> None:
    deadline = trio.current_time() + WAIT_MAX
    while dead := set(await _voters(cluster)) - {pod.name for pod in cluster.servers}:
        require(trio.current_time() < deadline, "Progress", f"{sorted(dead)} are still voters")
        with suppress(Indeterminate, Unavailable):
            await cluster.choose().call(Operator.remove_peer, min(dead))
        await trio.sleep(1.0)


async def _voters(cluster: Deployment) -> list[str]:
    return [peer.name for peer in (await cluster.ask(Operator.peers)).peers if peer.voter]


STARTS = (start_together, start_with_a_loss, start_alone)
STEPS = (
    restart_all,
    drain,
    lose_server,
    scale,
    start_others_in_an_outage,
    swap_addresses,
    recover_from_survivor,
    upgrade,
    try_faulty_release,
    inherit_address,
)
"""The seeds take turns with them, so the last digit of a seed names its first step."""
