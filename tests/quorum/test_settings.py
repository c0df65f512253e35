"""quorum.settings: from a file and the environment to the parts of a server, or one clear error."""

from __future__ import annotations

import pytest
from attrs import evolve

from quorum import Config, ConfigError
from quorum.lowlevel import Members
from quorum.settings import Settings, load_settings
from quorumkit._simulation.seeds import SEED

FILE = """
name = "n1"
cluster = "shop"
data_dir = "/var/lib/shop"

[members]
n1 = "10.0.0.1:8300"
n2 = "[fd00::2]:8300"

[raft]
heartbeat = 0.1
read_lease = 0.1
"""
SETTINGS = Settings(
    name="n1",
    cluster="shop",
    data_dir="/var/lib/shop",
    members={"n1": "10.0.0.1:8300", "n2": "[fd00::2]:8300"},
    raft=Config(heartbeat=0.1, read_lease=0.1),
)


@pytest.fixture
def file(tmp_path):
    """A settings file that makes sense."""
    path = tmp_path / "shop.toml"
    path.write_text(FILE)
    return path


def test_a_file_and_arguments_give_equal_settings(file):
    """The cluster has a default, and the name follows from the address."""
    assert SETTINGS == load_settings(file)
    assert SETTINGS == load_settings(
        default_cluster="shop",
        bind="10.0.0.1:8300",
        data_dir="/var/lib/shop",
        members="n1=10.0.0.1:8300,n2=[fd00::2]:8300",
        raft=SETTINGS.raft,
    )


def test_an_argument_overrides_the_environment(file, monkeypatch):
    """None is no argument."""
    monkeypatch.setenv("QUORUM_NAME", "n2")
    assert ["n1", "n2"] == [load_settings(file, name=name).name for name in ("n1", None)]


def test_the_environment_overrides_the_file(file, monkeypatch):
    """All servers can thus share one file. The environment also works without a file."""
    monkeypatch.setenv("QUORUM_NAME", "n2")
    monkeypatch.setenv("QUORUM_RAFT_HEARTBEAT", "0.2")
    monkeypatch.setenv("QUORUM_RAFT_FORWARD", "true")
    found = load_settings(file)
    raft = Config(heartbeat=0.2, read_lease=0.1, forward=True)
    assert evolve(SETTINGS, name="n2", bind="[fd00::2]:8300", raft=raft) == found

    for name, value in {"CLUSTER": "shop", "DATA_DIR": "d", "MEMBERS": "n2=h:1, n3=h:2"}.items():
        monkeypatch.setenv(f"QUORUM_{name}", value)
    assert {"n2": "h:1", "n3": "h:2"} == load_settings().members


def test_an_overridden_toml_table_is_still_validated(file):
    """A setting that no longer exists is refused by name."""
    assert load_settings(file, name="n1", raft=Config()).raft == Config()
    file.write_text(FILE.replace("heartbeat", "heart_beat"))
    with pytest.raises(ConfigError, match="raft has no setting 'heart_beat'"):
        load_settings(file, name="n1", raft=Config())


def test_the_seed_of_a_simulation_is_not_a_setting(file, monkeypatch):
    """Repeating a simulation puts the seed into the application's environment too."""
    monkeypatch.setenv(SEED, "1")
    assert SETTINGS == load_settings(file)


def test_settings_build_parts_for_an_initial_voter_or_a_later_joiner(tmp_path):
    """A server outside the bootstrap members needs `bind`, and bootstraps nothing."""
    initial_voter = evolve(SETTINGS, data_dir=tmp_path)
    assert {"storage", "links", "config"} == initial_voter.parts().keys()
    assert initial_voter.raft is initial_voter.parts()["config"]
    later = evolve(initial_voter, name="n4", bind="10.0.0.4:8300")
    assert "10.0.0.4:8300" == later.bind
    with pytest.raises(ConfigError, match=r"n4 is not among the members \(n1, n2\)"):
        evolve(initial_voter, name="n4", bind="")


async def test_an_initial_voter_knows_its_peers_addresses(tmp_path):
    """The addresses are in the initial configuration, which an added server lacks."""
    initial_voter = evolve(SETTINGS, data_dir=tmp_path / "n1")
    later = evolve(SETTINGS, data_dir=tmp_path / "n4", name="n4", bind="h:1")
    for settings, members in (
        (initial_voter, Members(("n1", "n2"), addresses=SETTINGS.members.items())),
        (later, Members()),
    ):
        storage = settings.parts()["storage"]
        assert members == (await storage.load()).mark.members
        await storage.close()


@pytest.mark.parametrize(
    ("before", "after", "text"),
    [
        ('name = "n1"', "", r"name is missing: .* or set QUORUM_NAME"),
        ('name = "n1"', "name = 1", r"shop.toml: name is 1, must be a string"),
        ("cluster", "clutser", r"no setting 'clutser'; there are: name, cluster, data_dir, mem"),
        ("heartbeat", "hartbeat", r"shop.toml: raft has no setting 'hartbeat'; there are: heart"),
        (
            "heartbeat = 0.1",
            "heartbeat = '100ms'",
            r"raft: heartbeat is '100ms', must be a number, without a unit \(sec",
        ),
        (
            "heartbeat = 0.1",
            "heartbeat = 100",
            r"raft: election_timeout is 0.5 s, must be at least two heartbeats \(200",
        ),
        ("read_lease = 0.1", "forward = 1", r"raft: forward is 1, must be true or false"),
        ("read_lease = 0.1", "tail_entries = 1e3", r"tail_entries is 1000.0, must be a whole num"),
        ("read_lease = 0.1", "tuning = 1", r"has no setting 'tuning'"),
        ("10.0.0.1:8300", "10.0.0.1", r"members.n1 must be host:port: '10.0.0.1'"),
        ("[raft]", "[tls]\nkey = 'k'\n[raft]", r"shop.toml: tls: ca is missing"),
        ("[raft]", "tls = 1\n[raft]", r"members.tls must be host:port: '1'"),
        ("name", "tls = 1\nname", r"shop.toml: tls must be a table"),
        ("[members]", "[members", r"shop.toml is not valid TOML"),
        (
            FILE[FILE.index("[members]") : FILE.index("[raft]")],
            "members = ['10.0.0.1:8300']\n",
            r"members is \['10.0.0.1:8300'\], must be a table .* such as n1 = ",
        ),
        ("[fd00::2]:8300", "10.0.0.1:8300", r"members.n1 and members.n2 are both 10.0.0.1:8300"),
        ("10.0.0.1:8300", "0.0.0.0:8300", r"members.n1 is 0.0.0.0:8300, which the other servers"),
        ("[fd00::2]:8300", "[::]:8300", r"cannot dial: .* give \[::\]:8300 as `bind`"),
    ],
)
def test_an_invalid_setting_gives_one_clear_error(file, before, after, text):
    """It names the file, the setting, and what is allowed."""
    file.write_text(FILE.replace(before, after, 1))
    with pytest.raises(ConfigError, match=text):
        load_settings(file)


def test_errors_name_their_sources(file, monkeypatch):
    """This covers a missing file and an unknown variable."""
    with pytest.raises(ConfigError, match=r"nowhere.toml cannot be read: No such file"):
        load_settings(file.with_name("nowhere.toml"))
    monkeypatch.setenv("QUORUM_COLOUR", "red")
    with pytest.raises(ConfigError, match=r"QUORUM_\.\.\. and .*shop.toml has no setting 'colour'"):
        load_settings(file)


@pytest.mark.parametrize(
    ("variable", "value", "text"),
    [
        ("QUORUM_MEMBERS", "n1=10.0.0.1:8300,n1=10.0.0.2:8300", "repeats a name"),
        ("QUORUM_MEMBERS", "n1 =10.0.0.1:8300,n1= 10.0.0.2:8300", "repeats a name"),
        ("QUORUM_DATA_DIR", "", "data_dir is empty"),
        ("QUORUM_BIND", "", "bind must be host:port"),
    ],
)
def test_a_mistake_in_a_template_starts_no_other_cluster(file, monkeypatch, variable, value, text):
    """Each server would be a cluster of its own, or would start without its data."""
    monkeypatch.setenv(variable, value)
    with pytest.raises(ConfigError, match=text):
        load_settings(file)


def test_the_variables_of_a_kubernetes_service_are_no_settings(file, monkeypatch):
    """Each pod gets them, from the day on which somebody makes a service `quorum-raft`."""
    for service in ("QUORUM", "QUORUM_RAFT"):
        for name in ("PORT", "PORT_80_TCP_ADDR", "SERVICE_HOST", "SERVICE_PORT_HTTP"):
            monkeypatch.setenv(f"{service}_{name}", "tcp://10.0.0.9:80")
    assert SETTINGS == load_settings(file)


@pytest.mark.parametrize(
    ("own", "is_everywhere"),
    [("10.0.0.1:7000", False), ("[::1]:7000", False), ("localhost:7000", False), ("n1:7000", True)],
)
def test_only_a_host_name_in_members_lets_a_server_listen_on_all_addresses(own, is_everywhere):
    """On the server's own machine that name may mean loopback, an old address, or nothing."""
    settings = Settings(name="n1", cluster="shop", data_dir="data", members={"n1": own})
    assert settings.bind in (("[::]:7000", "0.0.0.0:7000") if is_everywhere else (own,))
