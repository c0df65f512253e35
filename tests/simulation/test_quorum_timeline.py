"""Timelines: the records of a trace as text and as a page that needs nothing but itself."""

from __future__ import annotations

import json

import pytest

from quorum._core.effects import Role
from tests.simulation.raft.__main__ import main
from tests.simulation.raft.world import run
from tests.simulation.raft.world.pages import text
from tests.simulation.raft.world.trace import Fate, Flight, Note, Record, Step

RECORDS: list[Record] = [
    Note(0.0, "n1", "starts"),
    Note(0.0, "n2", "starts"),
    Step(1.0, "n1", Role.CANDIDATE, 1, 0, (), ("Persist(ticket=1)", "Send(to=n2)")),
    Flight(1.0, "n1", "n2", "RequestVote(term=1)", 1.2, Fate.LOST),
    Note(1.1, "", "partition: ring"),
    Note(1.2, "n2", "sleeps", 1.6),
    Step(1.5, "n1", Role.LEADER, 1, 0, ("Received(sender=n2)", "Persisted(ticket=1)"), ()),
    Flight(1.5, "n1", "n2", "AppendEntries(term=1)", 1.7, Fate.ARRIVED),
    Note(1.6, "", "network heals"),
    Step(1.8, "n1", Role.LEADER, 1, 1, ("Received(sender=n2)",), ("Apply(entries=[1..1])",)),
    Note(2.0, "n1", "dies (crash), 1 writes lost"),
    Note(2.5, "", "VIOLATION of Election Safety: two lead term 1"),
]


def test_the_trace_lists_every_step_in_order():
    """Each step lists its events and effects. Only lost messages get their own lines."""
    expected = """\
    0.0000  n1  starts
    0.0000  n2  starts
    1.0000  n1  candidate t1   c0     < deadline
                                        > Persist(ticket=1)
                                        > Send(to=n2)
    1.0000  n1  x lost on its way to n2: RequestVote(term=1)
    1.1000      partition: ring
    1.2000  n2  sleeps until 1.6000
    1.5000  n1  leader    t1   c0     < Received(sender=n2)
                                      < Persisted(ticket=1)
    1.6000      network heals
    1.8000  n1  leader    t1   c1     < Received(sender=n2)
                                        > Apply(entries=[1..1])
    2.0000  n1  dies (crash), 1 writes lost
    2.5000      VIOLATION of Election Safety: two lead term 1"""

    assert expected.splitlines() == list(text(RECORDS))


@pytest.mark.parametrize("seed", [4, 7])
def test_equal_runs_give_equal_traces(seed):
    """Tracing does not change the run."""
    first, second = (run(seed, steps=200, trace=True) for _ in range(2))

    assert list(text(first.timeline)) == list(text(second.timeline))
    assert run(seed, steps=200).digests == first.digests


def test_the_trace_records_the_outcome_of_each_message():
    """Some arrive, some are lost, and what is under way at the end has not arrived yet."""
    report = run(4, steps=400, trace=True)
    flights = [record for record in report.timeline if isinstance(record, Flight)]
    fates = [flight.fate for flight in flights]

    assert {Fate.ARRIVED, Fate.LOST} <= set(fates)
    end = report.timeline[-1].time
    assert all(flight.arrival >= end for flight in flights if flight.fate is Fate.UNDER_WAY)


def test_the_command_writes_the_trace(tmp_path, capsys, monkeypatch):
    """The files go into the named directory, and stdout remains one JSON object."""
    monkeypatch.setattr("quorum._core.election.won", lambda *_: True)
    options = ["--first", "3", "--seeds", "1", "--steps", "300", "--json", "--trace", str(tmp_path)]
    assert main(options) == 1

    promise = json.loads(capsys.readouterr().out)["violations"][0]["promise"]
    assert f"VIOLATION of {promise}" in (tmp_path / "seed-3.txt").read_text().splitlines()[-1]


def test_only_seeds_with_a_violation_are_written_in_a_sweep(tmp_path, capsys):
    """A sweep of thousands leaves no thousands of files."""
    assert main(["--seeds", "2", "--steps", "50", "--trace", str(tmp_path)]) == 0
    assert [] == list(tmp_path.iterdir())


def test_a_directory_that_is_not_there_is_an_error_before_anything_runs(tmp_path, capsys):
    """The error must not come after an hour of simulation."""
    with pytest.raises(SystemExit):
        main(["--seeds", "1", "--trace", str(tmp_path / "none")])
    assert "there is no directory" in capsys.readouterr().err
