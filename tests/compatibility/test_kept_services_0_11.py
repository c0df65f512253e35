"""The servers convert the instances that they have kept under the rules of 0.11.

`test_replay` shows that those rules write the same rows as the real 0.11.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import define, evolve

import quorum
from catalog import Holder, Refused, Registry, Service, Status, TtlCheck
from catalog._registry.instance_rules import Overrides
from catalog._registry.kept_instance import Report
from catalog._registry.kept_rows import Holders
from catalog.parts import KeptServices, Services
from quorum._objects.commands import command_of
from quorum.backup import Backup
from quorum.lowlevel import Entries, Failed, Replicated
from quorumkit._behaviours import run_at_library_version
from tests.catalog.stores import Store
from tests.compatibility.write_samples import SAMPLES

NODE = "at-10.0.0.7"
KEY = f"{NODE}/web-1"
WEB = Service("web", "web-1", "10.0.0.7", 80)
CHECKED = evolve(WEB, checks=[TtlCheck(10, status=Status.PASSING)])
FIRST, SECOND = Holder("first"), Holder("second")


@pytest.fixture
def store() -> Store:
    return Store()


def do_old(store: Store, command: Any, *args: Any, **kwargs: Any) -> Any:
    """Apply a command as the cluster did before its upgrade."""
    return run_at_library_version(3, store.do, command, *args, **kwargs)


def register_old(store: Store, service: Service, holder: Holder | None) -> int:
    return int(do_old(store, KeptServices.register, service, "dc1", holder, None))


def convert(store: Store) -> None:
    """Any command of the part does that; this one changes nothing else."""
    assert not store.do(KeptServices.heartbeat, "unknown/unknown", Report())
    assert not store.state.kept_services._has_old_rows


def heartbeat(store: Store, holder: Holder | None, written_at: int = 0) -> bool:
    claim = KEY if holder is None else quorum.caller_of(holder.id)
    return store.do(KeptServices.heartbeat, KEY, Report(), claim, written_at)


def instances(store: Store) -> Any:
    return store.read(Services.lookup, "web").value.instances


def wait(store: Store, seconds: int) -> None:
    for _ in range(seconds):
        store.pass_time(1)


@pytest.mark.parametrize(("service", "holder"), [(WEB, FIRST), (CHECKED, FIRST), (CHECKED, None)])
def test_an_instance_lives_as_long_as_its_heartbeats(store, service, holder):
    """Its provider need not write its claim again."""
    created = register_old(store, service, holder)
    for _ in range(5):
        assert heartbeat(store, holder, created if holder else 0)
        wait(store, 4)
        (instance,) = instances(store)
        assert (created, True) == (instance.service.create_index, instance.healthy)
    wait(store, 7)
    assert () == instances(store)


def test_a_dead_provider_expires_and_one_without_a_ttl_stays(store):
    register_old(store, WEB, FIRST)
    register_old(store, evolve(WEB, id="web-2"), None)
    convert(store)
    wait(store, 11)
    assert ["web-2"] == [instance.service.id for instance in instances(store)]


def test_consumers_see_the_same_instance_with_a_node_id(store):
    """It keeps its status, its maintenance, its draining, and the tags that a tool has written."""
    service = evolve(CHECKED, enable_tag_override=True)
    register_old(store, service, FIRST)
    do_old(store, Services.register_service, NODE, evolve(service, tags=["primary"]))
    do_old(store, KeptServices.heartbeat, KEY, Report(Status.WARNING, "slow"))
    do_old(store, KeptServices.maintain, KEY, "repairs")
    do_old(store, KeptServices.drain, KEY, terminating=True)
    (before,) = instances(store)
    assert ("primary",) == before.service.tags

    convert(store)
    wait(store, 1)
    (after,) = instances(store)
    assert (before.service, before.checks) == (after.service, after.checks)
    assert after.node.id
    assert before.node == evolve(after.node, id="")


def test_the_blocks_of_an_instance_keep_their_order_and_can_end(store):
    register_old(store, evolve(WEB, tags=["v1"]), SECOND)
    register_old(store, evolve(WEB, tags=["v2"]), FIRST)
    convert(store)
    for holder, tag in ((FIRST, "v2"), (SECOND, "v1")):
        assert [(tag,)] == [instance.service.tags for instance in instances(store)]
        store.do(Holders.release, holder.id)
    assert () == instances(store)


def test_a_block_can_end_before_any_command_has_converted_it(store):
    register_old(store, WEB, FIRST)
    store.do(Holders.release, FIRST.id)
    assert () == instances(store)


@pytest.mark.parametrize("holder", [FIRST, None])
def test_a_deregistered_provider_stays_away(store, holder):
    register_old(store, CHECKED, holder)
    do_old(store, KeptServices.deregister, KEY)
    convert(store)
    with pytest.raises(Refused, match="is not registered"):
        heartbeat(store, holder)
    assert () == instances(store)


def test_an_absent_instance_keeps_its_maintenance(store):
    register_old(store, WEB, FIRST)
    do_old(store, KeptServices.maintain, KEY, "repairs")
    do_old(store, Holders.release, FIRST.id)

    store.do(KeptServices.register, WEB, "dc1", SECOND, None)
    assert [False] == [instance.healthy for instance in instances(store)]
    assert {KEY: Overrides("web", "repairs")} == store.read(KeptServices.list_overrides)


def test_a_refused_command_leaves_the_old_rows(store):
    """It undoes its conversion too, so the next command converts them."""
    created = register_old(store, WEB, FIRST)
    with pytest.raises(Refused, match="is not registered"):
        store.do(KeptServices.deregister, "unknown/unknown")
    assert heartbeat(store, FIRST, created)


def test_an_instance_that_the_catalog_refuses_holds_up_no_other(store):
    """The block's new check takes an ID that another instance on its node has."""
    register_old(store, WEB, FIRST)
    rival = evolve(WEB, id="web-2", checks=[TtlCheck(10, id="service:web-1")])
    register_old(store, rival, SECOND)
    for _ in range(15):
        assert heartbeat(store, FIRST)
        assert store.do(KeptServices.heartbeat, f"{NODE}/web-2", Report())
        wait(store, 1)
    assert ["web-1", "web-2"] == [instance.service.id for instance in instances(store)]


@define
class Migrating(Registry):
    @quorum.migration(2)
    def do_nothing(self) -> None:
        """It makes the library version rise before the schemas are recorded."""


def test_an_upgrade_with_a_migration_converts_only_after_it():
    """Until then each snapshot must fit the schemas of 0.11, which the sample has recorded."""
    machine = Replicated(Migrating())
    (sample,) = (SAMPLES / "0.11" / "catalog-s1" / "raft").glob("snapshot-*")
    machine.restore(Backup.from_bytes(sample.read_bytes())._state)
    part = lambda: machine.state.kept_services
    indexes = iter(range(1000, 2000))

    def apply(payload: bytes) -> None:
        (result,) = machine.apply(Entries(next(indexes), (1,), (10**6,), b"\0", (payload,)))
        assert not isinstance(result, Failed), result
        machine.restore(machine.snapshot())

    def do(command: Any, *args: Any) -> None:
        apply(machine.encode_call(("kept_services",), command_of(command), args, {}))

    apply(machine.encode_library_version(with_schema=False))
    do(KeptServices.register, WEB, "dc1", FIRST, None)
    assert (4, 1, 0) == (machine.library_version, len(part().claims), len(part().instances))

    machine.migrate(2)
    machine.upgrade(2)
    apply(machine.encode_library_version(with_schema=True))
    do(KeptServices.heartbeat, KEY, Report(), quorum.caller_of(FIRST.id))
    assert (0, [KEY]) == (len(part().claims), list(part().instances))
