"""An application's rollout completes or stops at its first server, as `check_upgrade` predicts."""

# mypy: disable-error-code="valid-type, attr-defined"
# No `from __future__ import annotations`: the annotations name classes that are arguments here.

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple, TypedDict

import attrs
import pytest
import trio

import catalog
import catalog.testing
import quorum
import quorumkit
from quorum import command, former_fields, migration
from quorum.batteries import Table
from quorum.errors import MachineFailed
from quorum.health import check
from quorum.lowlevel import encode
from quorum.testing import check_upgrade
from tests.compatibility.edited_servers import InClass, Release, Servers
from tests.compatibility.test_changes import attrs_row, dataclass_row, model_row
from tests.compatibility.test_edits import BASE, PORT, both, row
from tests.quorum.replica.test_releases import NAMES, Cluster

WIDER = row(port=PORT, site=(str, ""))
MODEL = row(model_row, port=PORT)


def with_site(item: Any) -> Any:
    return attrs.evolve(item, site="berlin")


class Rollout(NamedTuple):
    old: Release
    new: Release
    completes: bool


ROLLOUTS = {
    "add a field": Rollout(BASE, WIDER, completes=True),
    "fill a new field": Rollout(BASE, WIDER._replace(prepare=with_site), completes=False),
    "fill a new table": Rollout(
        BASE, BASE._replace(has_archive=True, uses_archive=True), completes=False
    ),
    "make a class a model": Rollout(row(dataclass_row, port=PORT), MODEL, completes=True),
    "make a model a class": Rollout(MODEL, BASE, completes=True),
}


def is_ready(servers: Servers, name: str) -> bool:
    return check(servers.running[name].server.statistics()).ready


@both
@pytest.mark.long
@pytest.mark.parametrize("rollout", ROLLOUTS.values(), ids=ROLLOUTS)
async def test_a_rollout_under_writes_keeps_replicas_equal(nursery, autojump_clock, kind, rollout):
    """No old server stops, and all servers have the same rows in the end."""
    servers, (old, new, completes) = Servers(nursery, kind, "abc"), rollout
    await servers.start(old, "abc")
    for name in "abc":
        await servers.stop(name)
        await servers.start(new, name)
        await servers.add(name, new.row(name=name, port=1))
        await trio.sleep(5)
        assert {"a": completes, "b": True, "c": True} == {it: is_ready(servers, it) for it in "abc"}
        if not completes:
            await servers.stop(name)
            await servers.start(old, name)
            await trio.sleep(5)
            break
    for name in "abc":
        rows = await servers.running[name].rows()
        assert list("abc" if completes else "a") == [row.name for row in rows]
        assert is_ready(servers, name)


def is_predicted_to_complete(old: Release, new: Release) -> bool:
    before, after = InClass(old), InClass(new)
    calls = [encode(before._add, old.row(name="a", port=1))]
    with suppress(MachineFailed):
        check_upgrade(before._kind, after._kind, calls)
        return True
    return False


@pytest.mark.parametrize("rollout", ROLLOUTS.values(), ids=ROLLOUTS)
def test_check_upgrade_predicts_the_outcome(rollout):
    """It gets the same call that the servers apply above."""
    assert rollout.completes == is_predicted_to_complete(rollout.old, rollout.new)


def test_check_upgrade_finds_a_filled_field_beside_a_dropped_one():
    """The servers cannot, because they do not compare states while a release drops values."""
    dropping = row(former={"port": None}, site=(str, ""))

    assert is_predicted_to_complete(BASE, dropping)
    assert not is_predicted_to_complete(BASE, dropping._replace(prepare=with_site))


class Fields(TypedDict):
    name: str
    port: int


@attrs.frozen
class Checked:
    name: str
    port: int = attrs.field(validator=attrs.validators.gt(0))


@pytest.mark.parametrize("kind", [Fields, Checked, BASE.row])
def test_any_record_class_decodes_what_a_pydantic_model_has_encoded(kind):
    """A model also stores which of its optional fields were set."""
    plain = quorum.Form(MODEL.row).plain(MODEL.row(name="a", port=1))

    assert kind(name="a", port=1) == quorum.Form(kind).typed(plain)


# Renamed fields.


def shop_of(make: Any, base: Any, mail: str, credit: str) -> tuple[Any, Any]:
    """Return a replicated class and its row, which has a required and an optional field."""
    required = ... if make is model_row else attrs.NOTHING
    user = make(**{mail: (str, required), credit: (int, 0)})
    if mail != "mail":
        user = former_fields(mail=mail, credit=credit)(user)

    @attrs.define
    class Shop(base):  # type: ignore[misc]
        users: Table[str, user] = attrs.Factory(Table)

        @command
        def store(self, item: user) -> user:
            self.users.put(item.name, item)
            return item

        def copies(self, count: int) -> list[user | None]:
            return [self.users.get("eva")] * count

        def everyone(self) -> list[user]:
            return list(self.users.values())

    return Shop, user


async def check_renamed(client: Any, shop: Any, eva: Any) -> None:
    assert eva == await client.do(shop.store, eva)
    for count in (1, 500):  # a row, and columns
        assert [eva] * count == await client.read(shop.copies, count)
    assert [eva] == await anext(aiter(client.watch(shop.copies, 1)))


@pytest.mark.parametrize("make", [attrs_row, model_row])
async def test_clients_of_both_releases_read_renamed_fields(tmp_path, make):
    """The new release is already active, because clients come last in a rollout."""
    old, old_user = shop_of(make, object, "mail", "credit")
    new, new_user = shop_of(make, object, "email", "balance")
    (address,) = (f"127.0.0.1:{port}" for port in quorumkit.free_ports(1))
    async with (
        quorum.serve(new(), data_dir=tmp_path, bind=address),
        quorum.connect([address]) as client,
    ):
        await check_renamed(client, old, old_user(name="eva", mail="e@example.com", credit=70))
        await check_renamed(client, new, new_user(name="eva", email="e@example.com", balance=71))


async def test_an_old_client_reads_renamed_fields_in_changed_rows(tmp_path):
    """After the first result of a watch or a large read, the server sends only the changed rows."""
    old, old_user = shop_of(attrs_row, object, "mail", "credit")
    new, _ = shop_of(attrs_row, object, "email", "balance")
    users = [old_user(name=f"{n:03}", mail="e@example.com", credit=n) for n in range(103)]
    (address,) = (f"127.0.0.1:{port}" for port in quorumkit.free_ports(1))
    async with (
        quorum.serve(new(), data_dir=tmp_path, bind=address),
        quorum.connect([address]) as client,
    ):
        for user in users[:100]:
            await client.do(old.store, user)
        watch = client.watch(old.everyone)
        for count in range(101, 104):
            await client.do(old.store, users[count - 1])
            assert users[:count] == await anext(watch) == await client.read(old.everyone)


async def test_an_old_client_agent_reads_renamed_fields(autojump_clock):
    """That holds after each step of a registry's rollout."""
    old, old_user = shop_of(attrs_row, catalog.BaseRegistry, "mail", "credit")
    new, _ = shop_of(attrs_row, catalog.BaseRegistry, "email", "balance")
    eva = old_user(name="eva", mail="e@example.com", credit=70)
    async with catalog.testing.open_cluster(old) as cluster:
        for name in ("s1", "s2", "s3"):
            await cluster.crash(name)
            await cluster.start(name, new)
            await trio.sleep(5)
            await check_renamed(cluster.nodes["c1"], old, eva)


# Migrations.


@attrs.frozen
class Prices(quorum.Immutable):
    cents: Mapping[str, Any]


@attrs.define
class Menu:
    prices: Prices = Prices({})

    @command
    def set(self, prices: Prices) -> None:
        self.prices = prices


@attrs.define
class NextMenu(Menu):
    @migration(2)
    def to_cents(self) -> None:
        self.prices.cents["tea"]["amount"] *= 100


@attrs.define
class Products:
    rows: Table[str, Prices] = attrs.Factory(Table)

    @command
    def set(self, prices: Prices) -> None:
        self.rows.put("all", prices)

    @property
    def prices(self) -> Prices:
        return self.rows["all"]


@attrs.define
class NextProducts(Products):
    @migration(2)
    def to_cents(self) -> None:
        self.prices.cents["tea"]["amount"] *= 100


@pytest.mark.parametrize(("old", "new"), [(Menu, NextMenu), (Products, NextProducts)])
async def test_a_dry_run_shares_nothing_with_the_state(nursery, autojump_clock, old, new):
    """The migration edits a value that a copy may share. It runs once, or is refused."""
    cluster = Cluster(nursery)
    await (await cluster.start(old, *NAMES)).do(old.set, Prices({"tea": {"amount": 5}}))
    await cluster.start(new, *NAMES)
    await trio.sleep(10)

    for replica in cluster.replicas.values():
        amount = await replica.read(lambda it: it.prices.cents["tea"]["amount"])
        assert {1: 5, 2: 500}[replica.server.statistics().version] == amount
        assert replica.server.statistics().last_divergence is None, "it needed a repair"
