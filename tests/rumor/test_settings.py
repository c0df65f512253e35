"""rumor.settings: a file and the environment give an agent's arguments, or a clear error."""

from __future__ import annotations

from pathlib import Path

import pytest

from rumor import Config, ConfigError, open_agent
from rumor.settings import Settings, load_settings

FILE = """
name = "a1"
seeds = ["10.0.0.2:7946"]
keys = ["AAAAAAAAAAAAAAAAAAAAAA=="]

[meta]
role = "shop"

[gossip]
probe_interval = 2.0
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """A settings file that makes sense."""
    path = tmp_path / "shop.toml"
    path.write_text(FILE)
    return path


def test_a_file_and_the_environment_give_what_an_agent_takes(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The environment overrides the file, also within a table."""
    monkeypatch.setenv("RUMOR_NAME", "a2")
    monkeypatch.setenv("RUMOR_SEEDS", "10.0.0.3:7946,10.0.0.4:7946")
    monkeypatch.setenv("RUMOR_META_ZONE", "b")
    monkeypatch.setenv("RUMOR_GOSSIP_PROBE_TIMEOUT", "1.0")

    settings = load_settings(file, environment="RUMOR_")

    parts = settings.parts()
    assert "a2" == settings.name
    assert (("10.0.0.3", 7946), ("10.0.0.4", 7946)) == parts["seeds"]
    assert {"role": "shop", "zone": "b"} == parts["meta"]
    assert Config(probe_interval=2.0, probe_timeout=1.0) == parts["config"]
    assert parts["keyring"] is not None
    assert "AAAA" not in repr(settings)


async def test_an_agent_opens_with_its_parts() -> None:
    """This is the example from the module's docstring."""
    settings = Settings(name="a1", meta={"role": "shop"})
    async with open_agent(settings.name, **settings.parts()) as agent:
        assert {"role": "shop"} == agent.members["a1"].meta


@pytest.mark.parametrize(
    ("before", "after", "text"),
    [
        ('name = "a1"', "", r"shop.toml: name is missing"),
        ("seeds", "sedes", r"no setting 'sedes'; there are: name, bind, advertise, seeds"),
        ("2.0", "0.5", r"shop.toml: gossip: probe_timeout=0.5 leaves the helpers"),
        ("2.0", '"2s"', r"shop.toml: gossip: probe_interval='2s' must be a number"),
        ("10.0.0.2:7946", "10.0.0.2", r"seeds must be host:port: '10.0.0.2'"),
        ("AAAAAA", "*", r"keys must be base64, as `openssl rand -base64 32` prints it$"),
    ],
)
def test_invalid_input_is_one_clear_error(file: Path, before: str, after: str, text: str) -> None:
    """It names the file, the setting, and what is allowed; never a key."""
    file.write_text(FILE.replace(before, after, 1))
    with pytest.raises(ConfigError, match=text):
        load_settings(file)
