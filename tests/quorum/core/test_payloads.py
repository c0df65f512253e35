"""quorum.core.payloads: a log whose payloads are still packed behaves like any other."""

from __future__ import annotations

from random import Random

import pytest
from attrs import evolve

from quorum import JournalStorage
from quorum.codec import PACKED_ENTRIES_MIN, pack, unpack
from quorum.core.effects import Persist
from quorum.core.log import Log
from quorum.core.messages import SnapshotMark
from quorum.core.payloads import JoinedPayloads, join


@pytest.mark.parametrize("seed", range(30))
def test_a_packed_log_equals_an_unpacked_one(seed, run):
    """They stay equal through appends, truncations and compactions."""
    random = Random(seed)
    counts = [PACKED_ENTRIES_MIN, *random.choices((1, 3, PACKED_ENTRIES_MIN + 5), k=5)]
    runs = [run(1, 1, *[random.randbytes(random.randrange(4)) for _ in range(n)]) for n in counts]
    plain = run(1, 1, *join(each.payloads for each in runs))
    lazy = evolve(plain, payloads=join(unpack(memoryview(pack(each))).payloads for each in runs))
    assert isinstance(lazy.payloads, JoinedPayloads)
    assert (lazy, lazy.payloads[-1]) == (plain, plain.payloads[-1])
    logs = model, packed = [Log(SnapshotMark(), entries, 0) for entries in (plain, lazy)]
    for _ in range(12):
        index, truncates = random.randint(model.mark.index + 1, model.last_index), random.random()
        for log in logs:
            if truncates < 0.5:
                log.truncate(index)
            else:
                log.compact(log.mark_at(index), 20)
            log.append(run(log.last_index + 1, 1, b"new", b"newer"))
            log.check()
        for _ in range(10):
            span = sorted(random.choices(range(model.first, model.last_index + 2), k=2))
            assert (packed.slice(*span), packed.size(*span)) == (
                model.slice(*span),
                model.size(*span),
            )


async def test_a_restart_leaves_long_runs_packed(tmp_path, run):
    """This holds even if a later write has replaced the end of one."""
    payloads = [b"%d" % number for number in range(200)]
    writes = [run(1, 1, *payloads[:100]), run(101, 1, *payloads[100:]), run(151, 2, b"x")]
    storage = JournalStorage(tmp_path, node="a", cluster="test")
    await storage.load()
    await storage.persist([Persist(1, 2, None, entries) for entries in writes])
    await storage.close()

    storage = JournalStorage(tmp_path, node="a", cluster="test")
    found = (await storage.load()).entries.payloads
    await storage.close()
    assert isinstance(found, JoinedPayloads)
    assert found == (*payloads[:150], b"x")
