"""Tests of the demo's output: plain lines, or a panel that fits the terminal."""

from __future__ import annotations

import io

import pytest
from rich.console import Console

from catalog_agent.demo.display import Lines, showing
from catalog_agent.demo.load import Ledger
from catalog_agent.demo.panel import Panel, choose
from catalog_agent.demo.scene import Scene, ServerState


@pytest.fixture
async def scene() -> Scene:
    """A running demo with more events than a small terminal can show."""
    scene = Scene()
    for name, role in (("s1", "killed"), ("s2", "leader"), ("s3", "follower")):
        scene.servers[name] = ServerState(name, "127.0.0.1:12345", role, 3, 1234, 1230)
    scene.ledgers = {"writers dc1": Ledger(), "writers dc2": Ledger()}
    scene.links = "cut"
    scene.consumer.providers = ("words-1", "words-2")
    scene.phases, scene.phase = ("load", "kill the leader", "check everything"), 1
    for number in range(40):
        scene.tell(f"thing {number:02} happened, and here is a rather long sentence to say so")
    return scene


@pytest.mark.parametrize(("width", "height"), [(80, 24), (120, 40), (64, 24)])
async def test_the_panel_fits_the_terminal_and_shows_the_newest(
    scene: Scene, width: int, height: int
) -> None:
    """It shows the leader, the providers and the latest events, and drops old events."""
    output = io.StringIO()
    console = Console(file=output, width=width, height=height, color_system=None)
    console.print(Panel(console).render(scene))
    lines = output.getvalue().splitlines()

    assert len(lines) <= height
    assert max(map(len, lines)) <= width
    text = output.getvalue()
    assert "s2" in text
    assert "leader" in text
    assert "words-2" in text
    assert "thing 39" in text
    assert "thing 00" not in text


async def test_a_demo_left_running_prints_how_to_access_it(scene: Scene) -> None:
    """Its agents have random ports, and `--partition` has no web page."""
    scene.agent = "127.0.0.1:12345"
    scene.stay()

    assert scene.timeline[-1].text.endswith("catalog top --agent 127.0.0.1:12345")


async def test_the_line_display_prints_each_event_once(
    scene: Scene, capsys: pytest.CaptureFixture[str]
) -> None:
    """Repainting repeats nothing, and the lines have no terminal control codes."""
    async with showing(Lines(), scene):
        scene.tell("the end")

    out = capsys.readouterr().out
    assert out.count("thing 07") == 1
    assert out.count("the end") == 1
    assert "\x1b" not in out


async def test_the_quiet_display_prints_nothing(
    scene: Scene, capsys: pytest.CaptureFixture[str]
) -> None:
    """With `--json` the summary is all that is printed."""
    async with showing(choose(quiet=True), scene):
        scene.tell("the end")

    assert capsys.readouterr().out == ""


@pytest.mark.parametrize("term", ["dumb", "unknown", ""])
def test_a_dumb_terminal_gets_lines(term: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A dumb terminal cannot show the panel."""
    monkeypatch.setenv("TERM", term or "dumb")
    monkeypatch.setattr("sys.stdout", Terminal())

    assert isinstance(choose(quiet=False), Lines)


def test_a_terminal_gets_the_panel(monkeypatch: pytest.MonkeyPatch) -> None:
    """This needs rich, which the test environment has."""
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr("sys.stdout", Terminal())

    assert isinstance(choose(quiet=False), Panel)


class Terminal(io.StringIO):
    """A stream that claims to be a terminal."""

    def isatty(self) -> bool:
        """Claim to be a terminal."""
        return True
