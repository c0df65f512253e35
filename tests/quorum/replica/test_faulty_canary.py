"""Follows "A rollout has halted" in `docs/raft/upgrades.md`, after a faulty canary has led."""

from __future__ import annotations

from contextlib import suppress

import pytest
from attrs import define, field

from quorum import QuorumError, command
from quorum._cli.app import main
from quorum.health import check
from quorum.lowlevel import JournalStorage, Members
from tests.quorum.net.helpers import wait_until
from tests.quorum.replica.test_edited_code import HandingOver


def release(*, has_bug):
    @define
    class Shop:
        __release__ = str(has_bug)
        orders: list[int] = field(factory=list)

        @command
        def add(self, number: int) -> None:
            self.orders.append(number)

        @command
        def cancel(self, number: int) -> None:
            self.orders = [order for order in self.orders if (order == number) == has_bug]

    return Shop


OLD, FAULTY = release(has_bug=False), release(has_bug=True)


@pytest.mark.long
async def test_a_faulty_leader_is_rolled_back_without_losing_an_order(nursery, tmp_path, caplog):
    """The canary outvotes one server while the other reboots, and then that one too."""
    shop = HandingOver(nursery, OLD, Members(voters=("a", "b", "canary")))
    shop.make_storage = lambda name: JournalStorage(
        tmp_path / name, name=name, cluster="shop", members=shop.members, sync=False
    )

    def why_not_ready(name):
        return check(shop.servers[name].statistics()).why

    await shop.run(OLD)
    await shop.add((await shop.leader()).name, *range(100))
    await shop.end("canary", kill=False)
    await shop.run(FAULTY, "canary")
    await wait_until(lambda: not any(map(why_not_ready, shop.servers)))
    while not shop.servers["canary"].is_leader:
        with suppress(QuorumError):
            await (await shop.leader()).transfer_leadership("canary")
    await shop.end("a", kill=False)
    await shop.replicas["canary"].do(FAULTY.cancel, 7)
    await wait_until(lambda: "b" in shop.servers["canary"].statistics().diverged)
    await shop.run(OLD, "a")
    await wait_until(lambda: "which release is right" in why_not_ready("a"))
    assert "which release is right" in caplog.text
    await shop.add("canary", 100)

    await shop.end("canary", kill=False)
    assert 0 == main(["accept", str(tmp_path / "b")])
    await wait_until(lambda: not why_not_ready("b"))
    await shop.run(OLD, "canary")

    await wait_until(lambda: not any(map(why_not_ready, shop.servers)))
    for replica in shop.replicas.values():
        assert [*range(7), *range(8, 101)] == await replica.read(lambda it: it.orders)
