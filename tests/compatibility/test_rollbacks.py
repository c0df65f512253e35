"""A release whose new command is in use goes back, for a class and for a feature."""

import pytest
import trio

from quorum import QuorumError
from tests.compatibility.edited_servers import Servers
from tests.compatibility.test_edits import BASE, PORT, both, check, row, write

OLD, NEW = BASE, BASE._replace(add="store")
"""Neither has the command with which the other one writes."""

pytestmark = both


@pytest.fixture
async def servers(nursery, kind):
    return Servers(nursery, kind, "abc")


async def restart(servers, release, name):
    await servers.stop(name)
    await servers.start(release, name)


@pytest.mark.long
async def test_a_call_that_a_member_lacks_is_refused(autojump_clock, servers):
    """That holds at each server, even while the member is down, and ends with the rollback."""
    await servers.start(NEW, "abc")
    await write(servers, "a", NEW, "first", {})
    await trio.sleep(1)
    await restart(servers, OLD, "a")
    for name in "bc":
        with pytest.raises(ValueError, match="a runs a release without the command 'store'"):
            await write(servers, name, NEW, "refused", {})
    await servers.stop("a")
    await trio.sleep(5)
    with pytest.raises(ValueError, match="a runs a release without"):
        await write(servers, "b", NEW, "refused", {})
    await servers.start(OLD, "a")

    for name in "bc":
        await restart(servers, OLD, name)
    await write(servers, "a", OLD, "second", {})
    for name in "abc":
        await check(servers, name, ["first", "second"], {})


@pytest.mark.long
async def test_a_value_that_a_member_lacks_is_refused_until_it_has_it_again(
    autojump_clock, servers
):
    """Calls that leave the new field at its default continue."""
    new = row(port=PORT, gpu=(str, ""))
    await servers.start(new, "abc")
    await restart(servers, OLD, "a")
    await write(servers, "b", new, "first", {})
    with pytest.raises(ValueError, match=r"cannot read `item\.gpu`"):
        await write(servers, "b", new, "refused", {"gpu": "large"})

    await restart(servers, new, "a")
    await write(servers, "b", new, "second", {"gpu": "large"})
    await check(servers, "a", ["first", "second"], {})


@pytest.mark.long
@pytest.mark.parametrize("end", ["stop", "kill"])
async def test_a_server_that_cannot_apply_its_log_installs_the_leaders_state(
    autojump_clock, servers, end
):
    """The unknown calls were made before it stopped and while it was down."""
    await servers.start(NEW, "abc")
    await write(servers, "b", NEW, "first", {})
    await trio.sleep(1)
    await getattr(servers, end)("a")
    await trio.sleep(3)
    await write(servers, "b", NEW, "second", {})
    await servers.start(OLD, "a")
    await check(servers, "a", ["first", "second"], {})

    await servers.kill("a")
    await servers.start(OLD, "a")
    await check(servers, "a", ["first", "second"], {})


async def test_a_leader_that_encounters_an_unknown_command_steps_down(autojump_clock, servers):
    """The call was encoded before the rollback, so it was not refused."""
    await servers.start(NEW, "abc")
    late = servers.running["b"].encode(NEW.row(name="late"))
    await restart(servers, OLD, "a")
    leader = await servers.running["b"].server.wait_leader()
    await servers.running[leader].server.transfer_leadership("a")
    with pytest.raises(QuorumError):
        await servers.running["a"].server.propose(late)
    await trio.sleep(5)
    for name in "abc":
        await check(servers, name, ["late"], {})


@pytest.mark.long
async def test_if_no_server_knows_a_logged_command_all_stop_and_keep_their_data(
    autojump_clock, servers
):
    """They were killed, and were rolled back together."""
    await servers.start(NEW, "abc")
    await write(servers, "b", NEW, "first", {})
    await trio.sleep(1)
    for name in "abc":
        await servers.kill(name)
    await servers.start(OLD, "abc")
    await trio.sleep(60)
    assert not servers.running
    assert "run the release that has it once" in servers.refusal

    await servers.start(NEW, "abc")
    await check(servers, "a", ["first"], {})
    for name in "abc":
        await restart(servers, OLD, name)
        await check(servers, name, ["first"], {})


@pytest.mark.long
async def test_a_rolled_back_server_stops_instead_of_dropping_state(autojump_clock, servers):
    """The newer release starts again."""
    new = row(port=PORT, gpu=(str, ""))
    await servers.start(new, "abc")
    await servers.stop("a")
    await trio.sleep(3)
    await write(servers, "b", new, "first", {"gpu": "large"})
    await servers.start(OLD, "a")
    assert "which this release would lose" in servers.refusal

    await servers.start(new, "a")
    await check(servers, "a", ["first"], {"gpu": "large"})


async def test_a_release_is_not_recorded_while_a_member_has_another_one(autojump_clock, servers):
    """So its new calls are refused even by a server that has not heard from that member yet."""
    await servers.start(OLD, "abc")
    await restart(servers, NEW, "a")
    leader = await servers.running["a"].server.wait_leader()
    await servers.running[leader].server.transfer_leadership("a")
    await trio.sleep(3)
    with pytest.raises(ValueError, match="is new in this release"):
        await write(servers, "a", NEW, "refused", {})
