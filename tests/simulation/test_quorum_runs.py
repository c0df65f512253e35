"""Simulated clusters keep the invariants, and every seed is deterministic."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from types import SimpleNamespace

import pytest

from quorum._config import Config, Tuning
from quorum._core.messages import Members
from quorum._machine.state_machine import CommandMachine
from quorum.storage._journal_files import JournalFiles
from tests.mutation.fault_mixes import TWINS
from tests.simulation.raft.__main__ import main
from tests.simulation.raft.soak import soak
from tests.simulation.raft.world import Faults, Report, run
from tests.simulation.raft.world.invariants import Violation
from tests.simulation.raft.world.nemesis import Nemesis


@pytest.mark.long
def test_a_quick_sweep_keeps_invariants_and_covers_every_fault():
    """A sweep in which a kind of fault never happened would prove nothing about it."""
    total = Report()
    for seed in range(1, 131):
        total.add(run(seed, steps=400))
        assert total.violations == [], str(total.violations[0])

    for fault in ("loss", "duplicate", "delay", "cut", "crash", "crash between effects", "pause"):
        assert total.faults[fault], fault
    for fault in ("disk error", "slow disk", "unsynced write lost", "transfer", "members"):
        assert total.faults[fault], fault
    for fault in ("leader cut off", "slow links", "wiped disk", "second bootstrap"):
        assert total.faults[fault], fault
    for fault in ("twin", "false hint", "full disk", "trim out of order", "identity read late"):
        assert total.faults[fault], fault
    for fault in ("machine kept its state", "pause not reported", "snapshot not saved"):
        assert total.faults[fault], fault
    for fault in ("no tail kept", "snapshot arrived after its timeout"):
        assert total.faults[fault], fault
    events = ("election", "step-down", "truncation", "joint configuration", "disk replaced")
    quieter = ("snapshot taken", "active snapshot", "learner promoted", "read under a lease")
    for event in (*events, *quieter, "pause reported", "snapshot cheaper than the tail"):
        assert total.events[event], event
    assert total.events["offer accepted"]
    assert total.events["healed under the same leader"] > total.seeds / 2
    assert total.commits > 1000
    assert not total.why_undecided
    for what in ("repeated", "repeated although answered", "session ended"):
        assert total.operations[what], what


def test_invariants_hold_while_two_processes_have_one_name():
    """A replaced server keeps running while leaders fail, and messages reach either or both."""
    total = Report()
    for seed in range(1, 16):
        total.add(run(seed, steps=1500, faults=TWINS))
        assert total.violations == [], str(total.violations[0])

    assert total.events["twin took over"]


@pytest.mark.long
def test_fresh_seeds_find_no_violation(fresh_seeds):
    """Each commit explores runs that no earlier one has."""
    total = Report()
    for seed in fresh_seeds(20):
        total.add(run(seed, steps=400))
        assert [] == [str(finding) for finding in total.violations]
    assert not total.why_undecided


@pytest.mark.long
def test_invariants_hold_when_commands_are_superseded():
    """A cut-off leader must return while its clients still wait, which is rare in the sweep."""
    total = Report()
    for seed in range(1, 11):
        total.add(run(seed, steps=400, faults=Faults(timed=("leader cut off",), interval=2.0)))

    assert total.violations == [], str(total.violations[0])
    assert total.operations["superseded"]


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 2, 4, 5])
def test_clusters_of_other_sizes_keep_the_invariants(nodes):
    """This includes even sizes and a single server."""
    for seed in range(1, 9):
        report = run(seed, steps=300, nodes=nodes)

        assert report.violations == [], str(report.violations[0])


@pytest.mark.long
def test_equal_seeds_are_equal_runs_in_every_process():
    """The runs do not depend on the hash seed."""
    script = "from tests.simulation.raft.world import run; print(run(5, steps=300).digests[5])"
    digests = [
        subprocess.run(
            [sys.executable, "-c", script],
            env={**os.environ, "PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout.strip()
        for seed in ("1", "2")
    ]

    assert digests[0] == digests[1] == run(5, steps=300).digests[5]
    assert digests[0] != run(6, steps=300).digests[6]


class Tally(CommandMachine):
    """A user's machine: counts words."""

    def __init__(self):
        self.words: Counter[str] = Counter()

    def command(self, entry):
        if entry.payload == b"bad":
            raise ValueError("not a word")
        self.words[entry.payload.decode()] += 1
        return self.words[entry.payload.decode()]

    def snapshot(self):
        return json.dumps(sorted(self.words.items())).encode()

    def restore(self, snapshot):
        self.words = Counter(dict(json.loads(snapshot)))


def words(chance):
    return chance.choice((b"a", b"b", b"bad"))


@pytest.mark.long
def test_a_custom_state_machine_runs_under_the_same_faults():
    """One line for the user; commands that fail do so everywhere alike."""
    for seed in range(1, 9):
        report = run(seed, steps=300, machine=Tally, command=words)

        assert report.violations == [], str(report.violations[0])
        assert report.commits


@pytest.mark.long
def test_a_machine_that_forgets_something_in_its_snapshot_is_found():
    """It differs from the other replicas as soon as one of them was restored."""

    class Forgetful(Tally):
        def snapshot(self):
            return json.dumps(sorted(self.words.items())[:1]).encode()

    faults = Faults(timed=("crash",), interval=0.5)
    reports = [
        run(seed, steps=400, machine=Forgetful, command=words, faults=faults)
        for seed in range(1, 12)
    ]

    found = [finding.promise for report in reports for finding in report.violations]
    assert "State Machine Safety" in found


@pytest.mark.long
@pytest.mark.parametrize("copies", [True, False])
def test_a_chunked_snapshot_must_not_see_later_writes(copies):
    """It is made while the machine goes on; one that looks at the machine itself is found."""

    class Chunked(Tally):
        def snapshot(self):
            words = Counter(self.words) if copies else self.words
            return (b"%s %d\n" % (word.encode(), words[word]) for word in ("a", "b"))

        def restore(self, snapshot):
            raise AssertionError("it has restore_chunks")

        def restore_chunks(self, chunks):
            lines = b"".join(chunks).decode().splitlines()
            words = Counter({word: int(count) for word, count in map(str.split, lines)})

            def put_in_place():
                self.words = words

            return put_in_place

    faults, config = (
        Faults(timed=("crash",), interval=0.5),
        Config(tuning=Tuning(snapshot_entries=5)),
    )
    found = []
    for seed in range(1, 5 if copies else 30):
        report = run(seed, steps=600, machine=Chunked, command=words, faults=faults, config=config)
        assert report.events["snapshot taken"]
        found += [finding.promise for finding in report.violations]
        if found:
            break

    assert (["State Machine Safety"] if not copies else []) == found


@pytest.mark.long
def test_a_state_machine_that_depends_on_batch_boundaries_is_detected():
    """Every replica batches the entries differently."""

    class Cut(Tally):
        def apply(self, entries):
            return [len(entries)] * len(entries)

    reports = [run(seed, steps=300, machine=Cut, command=words) for seed in range(1, 12)]

    assert any(report.violations for report in reports)


def test_a_machine_without_commands_is_refused():
    """Nothing would ever be applied to it."""
    with pytest.raises(TypeError, match="give both or neither"):
        run(1, machine=Tally)


def test_the_command_prints_one_json_object(capsys):
    """It lists the operations, the injected faults and the violations."""
    assert main(["--seeds", "2", "--first", "3", "--steps", "100", "--json"]) == 0

    report = json.loads(capsys.readouterr().out)
    assert report["seeds"] == 2
    assert report["steps"] >= 200
    assert report["violations"] == []
    assert {"commits", "faults", "events", "seconds"} <= report.keys()


def test_a_violation_prints_how_to_reproduce_it(capsys, monkeypatch):
    """The command exits with status 1, and prints how to replay the seed."""
    monkeypatch.setattr("quorum._core.election.won", lambda *_: True)

    assert main(["--seeds", "1", "--first", "3", "--steps", "300"]) == 1

    out = capsys.readouterr().out
    assert "replay: python -m tests.simulation raft --first 3 --seeds 1 --steps 300" in out


def test_invalid_options_are_refused(capsys):
    """The error comes before anything runs."""
    with pytest.raises(SystemExit):
        main(["--seeds", "0"])
    assert "must be at least 1" in capsys.readouterr().err


@pytest.mark.parametrize("seed", [400776, 404941, 409602])
def test_the_healed_majority_is_a_quorum_of_every_possible_configuration(seed):
    """Learners that caught up before the repair may be made voters after it, some or all."""
    assert run(seed, steps=600).violations == []


@pytest.mark.long
def test_drivers_and_data_directories_stay_within_their_limits(monkeypatch):
    """The check also detects a journal that deletes nothing."""
    assert soak(1, 30)["entries applied"] > 500

    monkeypatch.setattr(JournalFiles, "delete_unneeded", lambda _: None)
    with pytest.raises(Violation, match="Bounded state"):
        soak(1, 60)


def test_a_forwarded_membership_change_is_dropped_when_faults_heal():
    """It made two servers that stay down necessary for a majority, which looked like a deadlock."""
    assert run(2007260, steps=600).violations == []


def test_a_rejection_from_an_old_term_acks_no_round_of_the_new_term():
    """The same server led both terms, and used the round's number twice."""
    assert run(2015119, steps=600, nodes=5).violations == []


def test_a_delayed_transfer_may_change_the_leader_while_the_cluster_heals():
    """TimeoutNow arrives after the leader has given up the transfer. All members still catch up."""
    assert run(41866739, steps=400).violations == []


def test_progress_is_not_required_without_an_electable_server():
    """The newest log belongs to a server that it has removed, and the others need its vote."""
    old = SimpleNamespace(members=(1, Members(voters=("n1", "n2", "n3"))), newest=(1, 5))
    new = SimpleNamespace(members=(6, Members(voters=("n2", "n3"))), newest=(1, 6))
    node = SimpleNamespace(up=True, disk=SimpleNamespace(server_id=""))

    class Knowing(Nemesis):
        def _log(self, node):
            return new if node.id == "n1" else old

    nodes = {name: SimpleNamespace(id=name, **vars(node)) for name in ("n1", "n2", "n3")}
    nemesis = Knowing(SimpleNamespace(nodes=nodes))  # type: ignore[arg-type]

    assert not nemesis._electable({"n1", "n2"})
    assert nemesis._electable({"n2", "n3"})
