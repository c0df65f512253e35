"""Patroni's store interface, without PostgreSQL. `apps/patroni/examples/run` tests the whole."""

from __future__ import annotations

import runpy
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest
from patroni import global_config, validator
from patroni.exceptions import DCSError, PatroniFatalException
from patroni.postgresql.mpp import Null

from quorum import ConfigError
from quorum_patroni import __main__ as cli
from quorum_patroni.dcs import Quorum
from quorum_patroni.settings import server_settings
from quorumkit import free_ports
from tests.quorum.net.test_tls import Issuer


@pytest.fixture
def start(tmp_path):
    members = {name: f"127.0.0.1:{port}" for name, port in zip("abw", free_ports(3), strict=True)}
    common = {"scope": "test", "members": members, "retry_timeout": 30}
    common["raft"] = {"heartbeat": 0.03, "election_timeout": 0.3}

    def start(name, **more):
        node = Quorum(common | {"name": name, "data_dir": tmp_path / name} | more, Null())
        stack.callback(node._store.close)
        return node

    with ExitStack() as stack:
        yield start


@pytest.mark.long
def test_one_node_holds_the_leader_lock_until_it_expires(start):
    """The expiry wakes the other node. The former holder cannot touch the new lock."""
    a, b, _ = map(start, "abw")
    assert a.set_config_value("{}")
    assert a.attempt_to_acquire_leader()
    old = b.get_cluster()
    assert not b.attempt_to_acquire_leader()

    a.set_ttl(0.2)
    assert a.update_leader(old, None)
    while not b.get_cluster().is_unlocked():
        assert b.watch(None, 30)

    assert b.attempt_to_acquire_leader()
    assert not a.update_leader(old, None)
    assert not a.delete_leader(old.leader)
    assert b.delete_leader(b.get_cluster().leader)


@pytest.mark.long
@pytest.mark.parametrize("way", ["primary", "demoted", "chosen", "led before", "standby cluster"])
def test_a_standby_is_not_the_first_to_lead_a_new_store(start, way, caplog, monkeypatch):
    """It may be behind. A stopped primary has the role `demoted`, and `replica` in its recovery."""
    a, b, _ = map(start, "abw")
    assert b.initialize(sysid="7")
    assert b.manual_failover(None, "b")
    assert not a.attempt_to_acquire_leader()  # a restarted Patroni may not have told its role yet
    a.touch_member({"role": "replica"})
    assert not a.attempt_to_acquire_leader()
    assert "patronictl failover --candidate" in caplog.text

    if way == "chosen":
        assert b.manual_failover(None, "a")
    elif way == "led before":
        assert b.set_config_value("{}")
    elif way == "standby cluster":
        monkeypatch.setattr(type(global_config), "is_standby_cluster", True)
    else:
        a.touch_member({"role": way})
        a.touch_member({"role": "replica"})

    assert a.get_cluster().is_unlocked()
    assert a.attempt_to_acquire_leader()


@pytest.mark.long
def test_patronictl_reads_and_writes_what_the_nodes_do(start):
    """It is a client, although it has a node's configuration. Stale versions are refused."""
    a, b, _ = map(start, "abw")
    ctl = start("a", patronictl=True)
    assert a.initialize()
    assert not b.initialize()
    assert a.initialize(create_new=False, sysid="7")
    assert a.take_leader()
    while not a.touch_member({"api_url": "http://a"}):
        pass  # its timeout is short
    sync = a.write_sync_state("a", ["b"], 0)
    assert not b.write_sync_state("b", [], 0, sync.version + 1)
    assert ctl.set_config_value('{"ttl": 40}')
    assert ctl.manual_failover("a", "b")

    cluster = ctl.get_cluster()

    assert (cluster.initialize, cluster.leader.member.api_url) == ("7", "http://a")
    assert (cluster.sync, cluster.config.data, cluster.failover.candidate) == (
        sync,
        {"ttl": 40},
        "b",
    )
    assert ctl.delete_cluster()
    assert b.get_cluster().is_empty()


@pytest.mark.long
def test_without_a_majority_patroni_gets_the_error_that_demotes_a_primary(start):
    """The error names the missing voters. A server that has stopped is started again."""
    a = start("a", retry_timeout=0.1)
    for request in (a.get_cluster, a.attempt_to_acquire_leader):
        with pytest.raises(DCSError, match=r"no majority.*no answer from: b, w"):
            request()
        a._store.close()
    assert a.set_sync_state_value("{}") is False


def test_a_wrong_setting_is_named(start):
    """Patroni ends with this message."""
    with pytest.raises(PatroniFatalException, match="no setting 'self_addr'"):
        start("a", self_addr="127.0.0.1:1")


def test_the_command_installs_the_module_and_checks_the_witness_file(tmp_path, monkeypatch, capsys):
    """Patroni looks for a class with the module's name."""
    path = tmp_path / cli._module_path().name
    monkeypatch.setattr(cli, "_module_path", lambda: path)
    (tmp_path / "witness.yml").write_text("name: witness")

    assert cli.main(["install"]) == 0
    assert runpy.run_path(str(path))[path.stem.title()] is Quorum
    assert cli.main(["witness", str(tmp_path / "witness.yml")]) == 1
    assert "must contain `scope`" in capsys.readouterr().err


def test_the_command_validates_our_section_and_those_of_patroni(tmp_path, capsys):
    """Patroni's own validator raises KeyError for a store that it does not ship with."""
    path = tmp_path / "patroni.yml"
    witness = "scope: s\nname: a\nquorum: {data_dir: raft, members: {a: '127.0.0.1:1'}}\n"
    for text, error in (
        (witness, ""),
        (witness.replace("data_dir", "folder"), "no setting 'folder'"),
        (witness + "postgresql: {use_pg_rewind: true}", "postgresql.data_dir"),
    ):
        path.write_text(text)
        assert cli.main(["validate", str(path)]) == bool(error)
        assert error in capsys.readouterr().err
    path.write_text(f"{witness}# Zürich", encoding="latin-1")
    assert cli.main(["validate", str(path)]) == 1
    assert "not valid YAML" in capsys.readouterr().err


def test_validation_refuses_a_stale_module_and_raft_in_the_database(tmp_path, monkeypatch, capsys):
    """Patroni deletes `data_dir` to copy a database again, and with it any link in there."""
    module, path, data = (tmp_path / name for name in ("quorum.py", "patroni.yml", "data"))
    monkeypatch.setattr(cli, "_module_path", lambda: module)
    monkeypatch.setattr(validator.Schema, "__call__", lambda *_: [])  # it needs PostgreSQL
    data.mkdir()
    (data / "out").symlink_to(tmp_path)
    (tmp_path / "in").symlink_to(data)

    def error(directory):
        section = f"{{data_dir: '{tmp_path / directory}', members: {{a: '127.0.0.1:1'}}}}"
        path.write_text(f"scope: s\nname: a\nquorum: {section}\npostgresql: {{data_dir: '{data}'}}")
        status, text = cli.main(["validate", str(path)]), capsys.readouterr().err
        assert status == bool(text)
        return text

    assert "quorum_patroni install" in error("raft")
    module.write_text("from quorum.patroni.dcs import Quorum")
    assert "quorum_patroni install" in error("raft")
    cli.main(["install"])
    assert not error("data-raft")
    for directory in ("data", "data/raft", "in/raft", "data/out/raft"):
        assert "inside postgresql.data_dir" in error(directory)


def test_validation_reads_a_directory_and_variables_as_patroni_does(tmp_path, monkeypatch):
    """The name may come from `PATRONI_NAME`."""
    monkeypatch.setattr(cli, "_is_installed", lambda: True)
    monkeypatch.setattr(validator.Schema, "__call__", lambda *_: [])  # it needs PostgreSQL
    (tmp_path / "1.yml").write_text("scope: s\npostgresql: {data_dir: data}")
    (tmp_path / "2.yml").write_text("quorum: {data_dir: raft, members: {a: '127.0.0.1:1'}}")
    assert cli.main(["validate", str(tmp_path)]) == 1
    monkeypatch.setenv("PATRONI_NAME", "a")
    assert cli.main(["validate", str(tmp_path)]) == 0


@pytest.mark.long
def test_a_node_is_added_over_tls(start, tmp_path):
    """It keeps the bootstrap members in its configuration, as docs/patroni.md says."""
    issuer, address = Issuer(tmp_path), f"127.0.0.1:{free_ports(1)[0]}"

    def tls(name):
        issued = issuer.issue(name)
        return {key: str(getattr(issued, key)) for key in ("cert", "key", "ca")}

    a, _, _ = (start(name, tls=tls(name)) for name in "abw")
    assert a.take_leader()
    new = start("c", tls=tls("c"), bind=address)
    ctl = start("a", tls=tls("a"), patronictl=True)

    ctl._store.call(lambda client: client.add_member("c", address), 30)

    assert new.get_cluster().leader.name == "a"


@pytest.mark.long
def test_a_witness_survives_the_signal_that_reloads_patroni(tmp_path):
    """Operators send it to all machines, and systemd does not restart a process that it ends."""
    path, members = tmp_path / "witness.yml", f"{{w: '127.0.0.1:{free_ports(1)[0]}'}}"
    path.write_text(f"scope: s\nname: w\nquorum: {{data_dir: raft, members: {members}}}")
    line = [sys.executable, "-m", "quorum_patroni", "witness", str(path)]
    with subprocess.Popen(line, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as witness:
        try:
            assert any("is leader" in text for text in witness.stderr)
            witness.send_signal(signal.SIGHUP)
            assert any("reloads nothing" in text for text in witness.stderr)
        finally:
            witness.terminate()
    assert witness.returncode == 0


@pytest.mark.long
def test_a_missing_driver_is_named():
    """Patroni leaves the choice of a driver to the user, and so installs none."""
    program = (
        "import runpy, sys; sys.modules.update(psycopg=None, psycopg2=None); "
        "runpy.run_module('quorum_patroni', run_name='__main__')"
    )
    line = [sys.executable, "-c", program, "validate", "patroni.yml"]

    done = subprocess.run(line, capture_output=True, text=True, check=False)

    assert done.stderr.startswith("error: Patroni needs a PostgreSQL driver")


@pytest.mark.parametrize(("name", "value"), [("insecure", "1"), ("secret_file", "site.key")])
def test_a_port_outside_loopback_needs_protection_or_consent(monkeypatch, name, value):
    section = {"scope": "s", "name": "w", "data_dir": "raft", "members": {"w": "192.0.2.1:7000"}}
    with pytest.raises(ConfigError, match=r"outside loopback.*insecure"):
        server_settings(section)
    server_settings(section | {name: value})
    monkeypatch.setenv(f"QUORUM_{name.upper()}", value)
    server_settings(section)
