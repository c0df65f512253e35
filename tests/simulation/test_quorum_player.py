"""Tests of the HTML animation of a run: its frames and captions."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import tempfile
from os import geteuid
from pathlib import Path

import pytest

from quorum import Config
from tests.simulation.raft.world import Faults, run
from tests.simulation.raft.world.player import page
from tests.simulation.raft.world.trace import Note, Scene

BROWSER = shutil.which("chromium") or shutil.which("google-chrome") or ""


@pytest.fixture(scope="module")
def records():
    """A run with an election, writes, partitions, slow links and crashes."""
    faults = Faults(timed=("crash", "leader cut off", "slow links"), interval=1.0)
    return run(4, steps=800, faults=faults, config=Config(), trace=True).timeline


def data_of(whole):
    """Return the data that the page's script reads."""
    (inner,) = re.findall(
        r'<script type="application/json" id="data">(.*?)</script>', whole, re.DOTALL
    )
    return json.loads(inner)


def test_an_election_and_a_write_are_reported_in_order(records):
    """Each step has a one-sentence caption."""
    story = [frame["told"] for frame in data_of(page(records, title="t"))["frames"]]
    expected = [
        "n1 starts, with what is on its disk.",
        "n. hears no leader, and asks whether it would be elected.",
        "n. would vote for n..",
        r"n. begins term \d and stands for election \(no leader was heard\).",
        r"n. asks the others for their votes in term \d.",
        r"n. votes for n. in term \d.",
        r"A majority has voted for n.: it leads term \d.",
        r"n. follows n., the leader of term \d.",
        "A client asks n.. It writes entr.* and tells the others.",
        "A majority has entr.* on disk. n. commits: nothing can undo it.",
        "n. hears that entr.* committed.",
    ]
    captions = iter(story)
    for pattern in expected:
        assert any(re.fullmatch(pattern, caption) for caption in captions), pattern
    assert "The network is whole again." in story


def test_slow_links_have_a_caption():
    """It names no server, unlike that of a slow disk."""
    slow = run(1, steps=200, faults=Faults(timed=("slow links",), interval=0.1), trace=True)

    assert "Some links are slow" in page(slow.timeline, title="t")


def test_the_frames_add_up_to_what_the_servers_had(records):
    """The logs that the page shows at the end agree as far as they are committed."""
    logs: dict[str, dict[int, list[object]]] = {}
    commits = {}
    for frame in data_of(page(records, title="t"))["frames"]:
        if frame.get("log"):
            first, entries = frame["log"]
            log = {at: entry for at, entry in logs.get(frame["node"], {}).items() if at < first}
            logs[frame["node"]] = log | dict(enumerate(entries, first))
        if "commit" in frame:
            commits[frame["node"]] = frame["commit"]
    last = min(commits.values())

    assert last > 5
    assert all(logs["n1"][at] == logs[name][at] for name in logs for at in range(1, last + 1))


def test_messages_arrive_in_the_frame_of_their_receiver(records):
    """The player needs both frames to animate a message."""
    data = data_of(page(records, title="t"))
    frames = data["frames"]
    assert data["flights"]
    for flight in data["flights"]:
        assert 0 <= flight["begin"] < flight["end"]
        if not flight["lost"] and flight["end"] < len(frames) - 1:
            assert frames[flight["end"]]["node"] == flight["to"]
    assert any(flight["lost"] for flight in data["flights"])


def test_data_in_a_page_is_escaped(records):
    """Commands and exceptions are data, whatever they contain."""
    evil = "</script><script>alert(1)</script><!-- & @@data @@{title} $x \u2028"
    whole = page([*records, Note(99.0, "", evil)], title=evil, subtitle=evil)

    assert "<script>alert" not in whole
    assert 2 == whole.count("<script") == whole.count("</script>")
    assert evil == data_of(whole)["title"] == data_of(whole)["frames"][-1]["told"]


def test_a_page_needs_nothing_from_outside(records):
    """The only URL in the page is the SVG namespace."""
    whole = page([], title="t")

    assert {"http://www.w3.org/2000/svg"} == set(re.findall(r"""\w+://[^\s"'<]+""", whole))
    assert not re.search(r"\b(src|href|@import|url\((?!#))", whole)


def shown(whole, moment, *, then=""):
    """The document as a browser has it when it was opened there, and did this."""
    with tempfile.TemporaryDirectory() as home:
        file = Path(home, "play.html")
        file.write_text(whole.replace("</body>", f"<script>{then}</script></body>"))
        options = ["--headless", "--disable-gpu", "--dump-dom"]
        if geteuid() == 0:
            options.append("--no-sandbox")  # it refuses to run as root otherwise
        line = [BROWSER, *options, f"--user-data-dir={home}/profile", f"file://{file}#{moment}"]
        done = subprocess.run(line, capture_output=True, text=True, timeout=240, check=True)
    return done.stdout


@pytest.mark.long
@pytest.mark.skipif(not BROWSER, reason="there is no Chromium on the PATH")
def test_a_browser_plays_it(records):
    """The page opens at a given frame, shows the leader and the caption, and plays."""
    told = r'<p id="told"[^>]*>(.*?)</p>'
    whole = page(records, title="t")
    elected = next(
        number
        for number, frame in enumerate(data_of(whole)["frames"])
        if frame["told"].startswith("A majority has voted")
    )
    still = shown(whole, elected)

    assert re.search(told, still).group(1).startswith("A majority has voted for n")
    assert still.count(">leader</text>") == 1
    click = "document.getElementById('play').click(); tick(performance.now() + 5000)"
    played = shown(whole, elected, then=click)
    assert ">Pause</button>" in played
    later = [frame["told"] for frame in data_of(whole)["frames"][elected + 1 :]]
    assert re.search(told, played).group(1) in later


def test_a_scene_is_kept_for_each_step_only_when_traced():
    """A sweep of thousands of seeds does not pay for it."""
    assert [] == run(4, steps=50).timeline
    assert any(isinstance(record, Scene) for record in run(4, steps=50, trace=True).timeline)
