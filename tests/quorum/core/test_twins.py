"""A replaced server keeps running, and each message reaches both processes of its name."""

from __future__ import annotations

from collections import defaultdict
from random import Random

from quorum import Config, core
from quorum._config import tuned

MARK = core.SnapshotMark(members=core.Members(voters=("ann", "bob", "cem")))
CONFIG = Config(forward=True)
TICK = 0.01


class Bus:
    """Cores by their server IDs, such as "cem-old", on a network that delivers by name."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.cores: dict[str, core.Raft] = {}
        self.inboxes: dict[str, list[core.Event]] = defaultdict(list)
        self.effects: dict[str, list[core.Effect]] = defaultdict(list)
        self.cut_off: set[str] = set()
        self.now = 0.0

    def start(self, disk: str, seed: int) -> None:
        name, recovered = name_of(disk), core.Recovered(mark=MARK, server_id=disk)
        random = Random(f"{seed}{disk}")
        self.cores[disk] = core.Raft(name, recovered, self.config, now=self.now, random=random)

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / TICK)):
            self.now += TICK
            for disk, events in [(disk, self.inboxes.pop(disk, [])) for disk in self.cores]:
                for effect in self.cores[disk].step(events, now=self.now):
                    self.perform(disk, effect)

    def perform(self, disk: str, effect: core.Effect) -> None:
        self.effects[disk].append(effect)
        match effect:
            case core.Send(to, message):
                received = core.Received(name_of(disk), message, self.cores[disk].identity)
                for peer in self.cores:
                    if name_of(peer) == to and self.cut_off.isdisjoint((disk, peer)):
                        self.inboxes[peer].append(received)
            case core.Persist(ticket):
                self.inboxes[disk].append(core.Persisted(ticket))
            case core.Apply(entries):
                self.inboxes[disk].append(core.EntriesApplied(entries.last))

    def leaders(self) -> list[tuple[int, str]]:
        """Return each term that had a leader, with that leader's disk."""
        return sorted(
            (effect.term, disk)
            for disk, effects in self.effects.items()
            for effect in effects
            if isinstance(effect, core.Announce) and effect.role is core.Role.LEADER
        )

    def reports(self, disk: str) -> list[str]:
        return [effect.event for effect in self.effects[disk] if isinstance(effect, core.Report)]

    def transfer_to(self, disk: str) -> None:
        self.inboxes[self.leaders()[-1][1]].append(core.TransferRequested(0, name_of(disk)))
        self.run(0.3)
        assert disk == self.leaders()[-1][1]


def name_of(disk: str) -> str:
    return disk.partition("-")[0]


def after_a_replacement(seed: int = 0, config: Config = CONFIG) -> Bus:
    """Return a cluster that ann leads. "cem-old" is reachable again, and lacks a write."""
    bus = Bus(config)
    for disk in ("ann", "bob", "cem-old"):
        bus.start(disk, seed)
    bus.run(3)
    bus.transfer_to("ann")
    bus.inboxes["ann"].append(core.Proposed(1, (b"first order",)))
    bus.run(0.3)
    bus.cut_off.add("cem-old")
    bus.start("cem-new", seed)
    bus.inboxes["ann"].append(core.Proposed(2, (b"second order",)))
    bus.run(3)
    assert bus.cores["cem-new"].statistics().vote_counts
    bus.cut_off.clear()
    return bus


def test_a_vote_counts_only_for_the_disk_that_asked():
    """In 0.9, the old process counted its replacement's votes, and led the same term."""
    for seed in range(10):
        bus = after_a_replacement(seed)
        before = len(bus.leaders())
        del bus.cores["ann"]

        bus.run(4)

        assert [disk for _, disk in bus.leaders()[before:]] in (["bob"], ["cem-new"])


def test_the_leaders_twin_cannot_refuse_a_followers_requests():
    """Both get the TimeoutNow and the requests, and the twin's refusals arrive first."""
    bus = after_a_replacement()
    bus.run(0.3)
    bus.transfer_to("cem-new")
    bus.effects["bob"].clear()

    bus.inboxes["bob"] += core.Proposed(7, (b"write",)), core.ReadRequested(8)
    bus.run(0.3)

    answers = [type(effect) for effect in bus.effects["bob"] if hasattr(effect, "tag")]
    assert [core.Admit, core.Answer] == answers


def test_a_replaced_servers_digest_makes_no_majority():
    """Together with bob's wrong state, it would make the leader discard the right one."""
    bus = after_a_replacement()
    index = bus.cores["ann"].statistics().commit
    for disk, state in {"ann": b"r", "cem-new": b"r", "bob": b"w", "cem-old": b"w"}.items():
        bus.inboxes[disk].append(core.Digested(core.Digest(index, state * 16)))

    bus.run(2)

    assert bus.cores["bob"].is_diverged
    assert "state_differs" not in bus.reports("ann")


def test_the_leader_warns_until_the_old_process_is_stopped():
    """An ordinary replacement causes no such warning."""
    bus = after_a_replacement()
    assert "duplicate_name" not in bus.reports("ann")

    bus.run(1)
    del bus.cores["cem-old"]
    bus.run(70)

    assert 1 == bus.reports("ann").count("duplicate_name")
    assert all(server.statistics().vote_counts for server in bus.cores.values())
    assert 1 == len({server.statistics().applied for server in bus.cores.values()})


def test_a_leader_without_a_majority_returns_to_the_disk_that_counts():
    """Without CheckQuorum, no election would make it start afresh."""
    bus = after_a_replacement(config=tuned(CONFIG, check_quorum=False))
    bus.cut_off = {"bob", "cem-new"}
    bus.run(2)
    bus.cut_off = {"bob"}
    bus.run(2)

    bus.inboxes["ann"].append(core.ReadRequested(7))
    bus.run(0.3)

    assert 7 in [effect.tag for effect in bus.effects["ann"] if isinstance(effect, core.Answer)]


def test_twins_with_equal_seeds_and_clocks_use_different_request_ids():
    """Otherwise one would take the other's read index, lease or log position for its own."""
    heartbeat = core.AppendEntries(1, 0, 0, 0, 1, core.Entries(1))
    events = core.Received("ann", heartbeat, core.Identity("ann")), core.ReadRequested(1)
    requests = set()
    for disk in ("cem-old", "cem-new"):
        recovered = core.Recovered(term=1, mark=MARK, server_id=disk)
        effects = core.Raft("cem", recovered, Config(), now=0, random=Random(0)).step(events, now=0)
        requests.add(effects[-1].message.context)

    assert 2 == len(requests)
