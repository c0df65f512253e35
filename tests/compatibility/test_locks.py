"""Locks have had a queue since 0.3, but what that release wrote must lead to the same states.

`samples/0.3/locks.json.gz` has 40 random commands that release 0.3.0 applied to each class, with
their indexes, stamps and results and the state after each, and a snapshot after the 20th.
"""

import json

import pytest

from quorum import Replicated
from quorum.batteries import Lock, Locks
from quorum.core.messages import Entries
from tests.compatibility.conftest import unpacked


@pytest.mark.parametrize("kind", [Lock, Locks])
@pytest.mark.parametrize("from_snapshot", [False, True])
def test_a_log_of_0_3_replays_to_the_same_results_and_states(tmp_path, kind, from_snapshot):
    """So old and new servers of one cluster agree, too."""
    sample = json.loads((unpacked("0.3", tmp_path) / "locks.json").read_text())[kind.__name__]
    machine = Replicated(kind())
    if from_snapshot:
        machine.restore(bytes.fromhex(sample["snapshot after 20"]))

    for index, stamp, payload, result, state in sample["log"][20 * from_snapshot :]:
        entry = Entries(index, (1,), (stamp,), b"\0", (bytes.fromhex(payload),))
        assert [bytes.fromhex(result)] == machine.apply(entry)
        assert bytes.fromhex(state) == machine.state_digest()


@pytest.mark.parametrize("kind", [Lock, Locks])
def test_the_queue_alone_does_not_replace_the_schemas_that_0_3_has_recorded(tmp_path, kind):
    """Release 0.3 could not start with the new ones, so the cluster could not go back."""
    sample = json.loads((unpacked("0.3", tmp_path) / "locks.json").read_text())[kind.__name__]
    machine = Replicated(kind())
    machine.restore(bytes.fromhex(sample["snapshot after 20"]))

    assert machine.is_active
