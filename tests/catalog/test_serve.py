"""`python -m catalog serve`. The tutorial's test runs three of these servers."""

import subprocess
import sys
from dataclasses import dataclass, field

import pytest
from attrs import evolve

import catalog
import rumor
from catalog._serve import _load_config, _parser
from catalog.blocking import open_catalog
from quorum import blocking
from quorum.batteries import Table
from quorumkit import free_ports
from quorumkit._tls.secret import new_secret
from tests.quorum import test_program
from tests.quorum.test_program import client, result

start = test_program.start
needs_signals = pytest.mark.skipif(sys.platform != "linux", reason="signals")

SERVE = "python -m catalog serve fleet:Fleet --data-dir data"
FLEET = """
import asyncio
from attrs import Factory, define
from catalog import BaseRegistry
from quorum import command
from quorum.batteries import Table

@define
class Fleet(BaseRegistry):
    rows: Table[str, int] = Factory(Table)
    @command
    def add(self, name: str) -> None:
        self.rows.put(name, 1)
    def names(self) -> list[str]:
        return list(self.rows.scan())

async def in_asyncio(leader):
    await asyncio.sleep(0)
    await leader.do(Fleet.add, "asyncio")

def in_thread(leader):
    leader.do(Fleet.add, "thread")
"""
APPLICATION = """
import catalog.blocking
from fleet import Fleet
os.chdir("/")
with catalog.blocking.connect(registry_type=Fleet, token="boss", timeout=60) as fleet:
    print(next(names for names in fleet.watch(Fleet.names) if len(names) == 2))
with catalog.blocking.connect(registry_type=Fleet, timeout=60) as unauthorized:
    try:
        unauthorized.read(Fleet.names)
    except catalog.Denied:
        print("denied")
"""
SETTINGS = """
secret_file = "key"
[acl]
enabled = true
default_policy = "deny"
initial_management = "boss"
[raft]
election_timeout = 1.0
"""


@pytest.fixture
def serve(start, tmp_path):
    (tmp_path / "fleet.py").write_text(FLEET)
    return lambda line, **options: start(f"{SERVE} --bind 127.0.0.1:0 {line}", **options)


@pytest.mark.long
@needs_signals
def test_a_registry_runs_with_its_application_settings_and_leader_work(serve, tmp_path):
    """The application finds the server and the secret by itself. The stop is clean."""
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text(new_secret())
    (tmp_path / "fleet.toml").write_text(SETTINGS)
    line = "--config fleet.toml --on-leader fleet:in_asyncio --on-leader fleet:in_thread"
    assert result(serve(f"{line} {client(APPLICATION)}")) == ("['asyncio', 'thread']\ndenied\n", 0)
    assert list(tmp_path.glob("data/raft/snapshot-*"))


@pytest.mark.long
@needs_signals
def test_the_application_finds_a_secret_whose_variable_has_a_relative_path(
    serve, tmp_path, monkeypatch
):
    """The tutorial sets it that way, and gunicorn has `--chdir`."""
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text(new_secret())
    monkeypatch.setenv("QUORUM_SECRET_FILE", "key")
    code = "import catalog.blocking; os.chdir('/'); catalog.blocking.connect().open()"
    assert result(serve(client(code))) == ("", 0)


@pytest.mark.long
@needs_signals
def test_the_logging_setup_of_the_users_module_applies(serve, tmp_path):
    setup = "import logging; logging.basicConfig(filename='own.log', level='INFO')"
    (tmp_path / "fleet.py").write_text(FLEET + setup)
    assert result(serve("-- true")) == ("", 0)
    assert "INFO:quorum" in (tmp_path / "own.log").read_text()


@pytest.mark.long
@needs_signals
def test_a_server_without_a_name_keeps_the_stored_one(serve):
    """The default has the host name, which changes with each container, and on a new machine."""
    assert result(serve("--name former-host-8300 -- true")) == ("", 0)
    assert result(serve("-- echo ready")) == ("ready\n", 0)


@pytest.mark.long
@needs_signals
def test_a_signal_stops_a_server_that_waits_for_the_others(serve):
    """Its application never starts."""
    line = f"--bootstrap-expect 3 --join 127.0.0.1:{free_ports(1)[0]} -- echo started"
    server = serve(line, stderr=subprocess.PIPE)
    assert any("no agent answers yet" in said for said in server.stderr)
    server.terminate()
    assert result(server) == ("", 0)


@pytest.mark.long
@needs_signals
def test_the_program_ends_when_its_server_leaves(serve):
    """An operator has run `catalog leave`."""
    code = "from catalog import blocking, operator\n"
    code += "with blocking.connect() as agent: agent.call(operator.AgentControl.leave)\n"
    assert result(serve(client(code + "time.sleep(999)"))) == ("", 0)


@pytest.mark.long
@needs_signals
def test_a_registry_that_quorum_has_served_keeps_its_command(start, tmp_path, capfd):
    """The registry's command does not hide the data behind an empty registry."""
    with blocking.serve(catalog.Registry(), data_dir=tmp_path / "data"):
        pass
    assert result(start("quorum serve catalog:Registry --data-dir data -- true")) == ("", 0)
    assert "see `python -m catalog serve --help`" in capfd.readouterr().err
    assert result(start("python -m catalog serve catalog:Registry --data-dir data")) == ("", 1)
    assert "has the data of `quorum serve`" in capfd.readouterr().err


def test_a_registry_that_is_a_dataclass_is_told_to_use_attrs():
    """Its constructor would leave out the fields of `BaseRegistry`."""

    @dataclass
    class Fleet(catalog.BaseRegistry):
        rows: Table[str, int] = field(default_factory=Table)

    opening = open_catalog(catalog.AgentConfig.dev(bind="127.0.0.1:0"), Fleet())
    with (
        pytest.raises(catalog.ConfigError, match=r"replace `@dataclass` by `@attrs\.define`"),
        opening,
    ):
        pytest.fail("the agent has started")


OTHER_ACCOUNT = """
import catalog.blocking
catalog.blocking.connect(timeout=60).open()
del os.environ["QUORUM_SECRET"]
try:
    catalog.blocking.connect(timeout=1).open()
except catalog.QuorumError:
    print("refused")
"""


@pytest.mark.long
@needs_signals
def test_without_an_address_only_the_application_can_connect(start, tmp_path):
    """Each start has a new secret. The default port is moved, because it may be in use."""
    (tmp_path / "fleet.py").write_text(FLEET)
    (tmp_path / "moved.py").write_text(
        f"import catalog._cluster.config; catalog._cluster.config.PORT = {free_ports(1)[0]}\n"
        "from catalog._serve import main; raise SystemExit(main())"
    )
    line = f"{SERVE.replace('-m catalog', '-m moved')} {client(OTHER_ACCOUNT)}"
    for _ in range(2):
        assert result(start(line)) == ("refused\n", 0)


def config_of(line, directory):
    arguments = ["serve", "fleet:Fleet", f"--data-dir={directory}", *line.split()]
    return _load_config(_parser().parse_args(arguments))


@pytest.mark.parametrize(
    "line", ["", "--bind 127.0.0.1:8300 -- web", "--join 127.0.0.1:1 -- web", "--insecure -- web"]
)
def test_a_server_for_other_callers_gets_no_random_secret(tmp_path, line):
    assert config_of(line, tmp_path).secret is None


def test_an_application_runs_with_a_warning_without_the_encryption_extra(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setitem(sys.modules, "cryptography", None)
    assert config_of("-- web", tmp_path).secret is None
    assert "every account on this machine" in caplog.text


def test_a_table_of_settings_changes_only_what_it_names(tmp_path):
    """The WAN preset also differs from the default in private settings."""
    (file := tmp_path / "fleet.toml").write_text("[gossip_wan]\nprobe_interval = 6.0")
    config = config_of(f"--config {file}", tmp_path)

    assert config.gossip_wan == evolve(rumor.Config.wan(), probe_interval=6.0)
