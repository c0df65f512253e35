"""`serve`: starts a server in trio, asyncio and threads, and bootstraps one cluster only."""

import asyncio
import errno
import os
import shutil
from contextlib import AsyncExitStack

import pytest
import trio

from quorum import Config, ConfigError, aio, blocking, serve
from quorum._cli.app import main
from quorum.batteries import Counter
from quorum.errors import AlreadyBootstrapped, StorageError
from quorum.health import check
from quorum.storage._journal_storage import JournalStorage
from quorumkit import free_ports

FAST = Config(heartbeat=0.02, election_timeout=0.1)


@pytest.fixture
def environment(tmp_path, monkeypatch):
    """The variables of a cluster of one server."""
    monkeypatch.setenv("QUORUM_NAME", "ann")
    monkeypatch.setenv("QUORUM_DATA_DIR", str(tmp_path / "ann"))
    monkeypatch.setenv("QUORUM_MEMBERS", "ann=127.0.0.1:0")


def test_trio_asyncio_and_threads_start_the_same_server(environment):
    """It has its settings from the environment, and keeps its state."""

    async def add(serve):
        async with serve(Counter()) as counter:
            return await counter.do(Counter.add, 1)

    assert (1, 2) == (trio.run(add, serve), asyncio.run(add(aio.serve)))
    with blocking.serve(Counter()) as counter:
        assert 3 == counter.do(Counter.add, 1)


@pytest.mark.long
@pytest.mark.parametrize(("directory", "place"), [("data", "first"), ("~/data", "home")])
def test_the_directory_does_not_move_with_the_working_directory(
    environment, tmp_path, monkeypatch, directory, place
):
    """The application may change that at any time, and no shell expands `~` in a setting."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "first").mkdir()
    monkeypatch.chdir(tmp_path / "first")
    with blocking.serve(Counter(), data_dir=directory) as counter:
        monkeypatch.chdir(tmp_path)
        counter.do(Counter.add, 1)
        counter.server.take_snapshot()
    with blocking.serve(Counter(), data_dir=tmp_path / place / "data") as counter:
        assert 2 == counter.do(Counter.add, 1)


def test_a_first_start_with_wrong_members_can_be_corrected(environment, tmp_path):
    """Only a directory without data may be emptied."""
    with blocking.serve(Counter(), members="ann=127.0.0.1:0,typo=127.0.0.1:1"):
        pass
    with pytest.raises(AlreadyBootstrapped, match="move the directory aside"):
        blocking.serve(Counter()).open()
    shutil.rmtree(tmp_path / "ann")
    with blocking.serve(Counter()) as counter:
        counter.do(Counter.add, 1)
    with pytest.raises(AlreadyBootstrapped, match="change them by"):
        blocking.serve(Counter(), members="ann=127.0.0.1:0,bob=127.0.0.1:1").open()


def test_a_recovered_initial_voter_starts_with_the_settings_of_its_grown_cluster(
    environment, tmp_path, caplog
):
    """It is the only voter again, but its settings still list the lost servers."""
    with blocking.serve(Counter()) as counter:
        counter.do(Counter.add, 1)
    assert 0 == main(["recover", str(tmp_path / "ann"), "--members", "ann", "--yes"])

    for expected in (2, 3):  # the second start is from a snapshot
        with blocking.serve(Counter(), members="ann=127.0.0.1:0,bob=127.0.0.1:1") as counter:
            assert expected == counter.do(Counter.add, 1)
            counter.server.take_snapshot()
    assert 2 == caplog.text.count("ann ignores the bootstrap members ann, bob")


@pytest.mark.parametrize("setting", ["name", "data_dir", "members"])
def test_a_missing_setting_is_named_with_its_variable(environment, monkeypatch, setting):
    """Copies that lack their members must not each become a cluster."""
    monkeypatch.delenv(variable := f"QUORUM_{setting.upper()}")
    with pytest.raises(ConfigError, match=f"{setting} is missing.*{variable}"):
        blocking.serve(Counter()).open()


@pytest.mark.long
async def test_a_wiped_majority_bootstraps_no_second_cluster_while_the_survivor_is_down(tmp_path):
    """It says for whom it waits, and learns of the first cluster when the survivor returns."""
    members = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}

    async def start(stack, names):
        return [
            await stack.enter_async_context(
                serve(Counter(), name=name, data_dir=tmp_path / name, members=members, raft=FAST)
            )
            for name in names
        ]

    async with AsyncExitStack() as stack:
        *_, survivor = await start(stack, "abc")
        await survivor.server.wait_leader()
        await survivor.do(Counter.add, 1)
        first = survivor.server.statistics().cluster_id
    for name in "ab":
        shutil.rmtree(tmp_path / name)

    async with AsyncExitStack() as stack:
        wiped, _ = await start(stack, "ab")
        await trio.sleep(20 * FAST.election_timeout)
        assert "" == wiped.server.statistics().cluster_id
        assert "start all of them" in check(wiped.server.statistics()).why

        await start(stack, "c")
        with trio.fail_after(60):
            while wiped.server.statistics().awaited_cluster != first:  # noqa: ASYNC110
                await trio.sleep(0.05)


@pytest.mark.parametrize("exits", [True, False])
def test_a_failed_server_ends_the_process_on_request(environment, monkeypatch, exits):
    """Its status is one that systemd takes for a failure."""
    statuses = []
    monkeypatch.setattr(os, "_exit", statuses.append)
    monkeypatch.setattr("quorum._replica.serve.shutdown", lambda: None)

    async def fail(*_arguments, **_options):
        raise StorageError(os.strerror(errno.EIO))

    async def main():
        async with aio.serve(Counter(), exit_on_failure=exits) as counter:
            await counter.do(Counter.add, 1)
            monkeypatch.setattr(JournalStorage, "persist_nowait", lambda *_: False)
            monkeypatch.setattr(JournalStorage, "persist", fail)
            await counter.do(Counter.add, 1)

    with pytest.raises(StorageError):
        asyncio.run(main())
    assert [1] * exits == statuses


async def test_an_error_of_the_block_does_not_end_the_process(environment, monkeypatch):
    """The caller may handle it."""
    monkeypatch.setattr(os, "_exit", lambda *_: pytest.fail("the process was ended"))
    with pytest.raises(KeyError):
        async with serve(Counter(), exit_on_failure=True):
            raise KeyError
