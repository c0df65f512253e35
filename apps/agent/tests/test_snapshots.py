"""Snapshot files: what is in them, and what is refused."""

from __future__ import annotations

import gzip
import io
import tarfile
from functools import cache
from hashlib import sha256
from random import Random

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from apps.agent.tests.backups import backup_of
from apps.agent.tests.features.test_restore import Leasing
from catalog import AgentConfig, ProtocolError, Service, connect
from catalog._registry.keys.part import Keys
from catalog_agent.registry import AgentRegistry, open_agent
from catalog_agent.snapshots import archived, describe, restore, save, unpack
from tests.catalog.stores import Store


@cache
def pack() -> bytes:
    """Return the backup of a user's registry with one key."""
    store = Store(Leasing())
    store.do(Leasing.grant, "a")
    store.do(Keys.put, "key", b"")
    return backup_of(store)


def test_a_snapshot_file_is_described_without_its_class():
    """This is what `catalog snapshot inspect` shows."""
    found = describe(pack())

    assert (2, 1, 0) == (found["index"], found["keys"], found["nodes"])


def test_a_compressed_file_is_read_as_well():
    """The HTTP interface returns compressed files, the command writes plain ones."""
    assert pack() == unpack(gzip.compress(pack())) == unpack(archived(2, pack()))
    for damaged in (gzip.compress(pack())[:-9], b"\x1f\x8bnonsense"):
        with pytest.raises(ProtocolError, match=r"incomplete|decompressed"):
            unpack(damaged)


def test_an_archive_has_the_checksums_that_consul_verifies():
    """They are those of the other two files."""
    with tarfile.open(fileobj=io.BytesIO(archived(2, pack()))) as archive:
        files = {member.name: archive.extractfile(member).read() for member in archive}

    sums = files.pop("SHA256SUMS").decode().splitlines()
    assert [f"{sha256(data).hexdigest()}  {name}" for name, data in files.items()] == sums


def test_an_archive_ends_right_after_its_end_mark():
    """`consul snapshot save` refuses an archive with anything after the two empty blocks."""
    data = gzip.decompress(archived(2, pack()))
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        last = archive.getmembers()[-1]

    assert last.size <= 512
    assert bytes(2 * 512) == data[last.offset_data + 512 :]


@pytest.mark.parametrize(
    ("spoil", "says"),
    [
        (lambda _: b"", "cut short"),
        (lambda _: b"GIF89a" * 9, "not a snapshot"),
        (lambda data: data[:-1], "bytes, not"),
        (lambda data: data + b"x", "it has"),
        (lambda data: data[:-1] + b"?", "checksum"),
    ],
)
def test_an_invalid_snapshot_is_refused(spoil, says):
    """The error comes before anything is sent."""
    with pytest.raises(ProtocolError, match=says):
        unpack(spoil(pack()))


@given(st.integers(0, 999), st.integers(1, 255))
def test_a_snapshot_with_a_flipped_byte_is_never_misread(at, flip):
    """The file is refused."""
    data = bytearray(pack())
    data[at] ^= flip
    with pytest.raises(ProtocolError):
        unpack(bytes(data))


async def test_a_custom_registry_is_saved_to_a_file_and_restored():
    """The client does not have its class. A damaged file changes nothing."""
    config = AgentConfig.dev(bind="127.0.0.1:0")
    async with (
        open_agent(config, Leasing()) as agent,
        connect(agent.address, AgentRegistry) as client,
    ):
        lease = await agent.do(Leasing.grant, "a")
        index, data = await save(client)
        await agent.do(Leasing.grant, "b")

        async def names() -> list[str]:
            return await agent.node.server.replica.read_stale(lambda it: [*it.leases])

        with pytest.raises(ProtocolError, match="not an intact backup"):
            await restore(client, data[:-1])
        assert ["a", "b"] == await names()
        assert await restore(client, data) > max(index, lease.modify_index)
        assert ["a"] == await names()


TEST_TIMEOUT = 40.0


async def test_a_snapshot_is_restored_on_all_servers_and_seen_by_all_who_watch(agents, eventually):
    """A client agent sends it in chunks. It is restored in a cluster with a shorter log."""
    first = await agents.start("a", server=True, bootstrap_expect=1)
    big = Random(1).randbytes(300_000)
    for number in range(5):
        await first.put(f"key/{number}", big + bytes(number))
    for _ in range(30):
        index = await first.put("counter", b"")
    _, data = await save(first)
    assert len(data) > 5 * len(big)

    servers = await agents.start_three(cluster="other")
    client = await agents.start("c1", join=[servers["s2"].address], cluster="other")
    await client.register(Service("web"))
    async with servers["s3"].subscribe("web") as web:
        await anext(web)
        with trio.fail_after(TEST_TIMEOUT):
            at = await restore(client, data)
            assert at < index

            async def is_back() -> bool:
                keys = [await server.keys() for server in servers.values()]
                return keys == [("counter", *(f"key/{n}" for n in range(5)))] * 3

            await eventually(is_back)
            await client.register(Service("web", "web-2"))

            async def is_followed() -> bool:
                return "web-2" in [instance.service.id for instance in web.view.instances]

            await eventually(is_followed)
    found = await client.get("key/1")
    assert found is not None
    assert (big + bytes(1), at) == (found.value, found.modify_index)


async def test_a_snapshot_needs_no_temporary_directory(read_only_root):
    """An agent with a read-only root can answer `GET /v1/snapshot`."""
    async with open_agent(AgentConfig.dev(bind="127.0.0.1:0")) as agent:
        await agent.put("color", b"green")
        _, data = await save(agent)

    assert 1 == describe(data)["keys"]
