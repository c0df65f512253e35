"""A virtual machine is reverted to a snapshot, while the clients elsewhere keep running."""

import shutil
from contextlib import suppress

import quorum
from quorum.batteries import Counter
from quorumkit import free_ports


async def test_a_write_that_is_acknowledged_after_a_revert_is_stored(tmp_path):
    """A new client opens its session at the log index at which an old one had done so."""
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def serve(folder):
        members = {"n1": address}
        return quorum.serve(Counter(), name="n1", members=members, data_dir=tmp_path / folder)

    async with serve("data") as counter:
        await counter.do(Counter.add, 1)
    shutil.copytree(tmp_path / "data", tmp_path / "reverted")
    async with quorum.connect(address) as old, quorum.connect(address) as new:
        async with serve("data"):
            await old.do(Counter.add, 1000)
        async with serve("reverted"):
            await new.do(Counter.add, 1)
            await new.do(Counter.add, 1)
            with suppress(quorum.Indeterminate):  # it may have used the former connection first
                assert 13 == await old.do(Counter.add, 10)
