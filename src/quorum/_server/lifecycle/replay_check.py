"""Restores a restarted server's state and verifies that the replay reproduced it.

The state is a snapshot plus the commands after it. After a crash those commands run again. If their
code was edited in the meantime, their effects may differ from what their callers were told. The
server therefore compares its replay with the `AppliedRecord` before it does anything else. It does
not trust the replay if any of the following holds:

1. The state differs from the recorded digest.
2. The commands after that digest return different results.
3. The code was edited, and the log calls it after that digest. This includes commands that this
   server never applied, because another server may have acknowledged them. An upgrade of the stock
   agent is no edit, because the library version keeps the effect of its commands.
4. The log contains a call that this release lacks, as after a rollback.

A diverged server needs no check, because it serves nothing until its state has been compared.

Any other server that distrusts its replay fetches the state from the leader
(`quorum._core.extensions.repair`) and cannot lead until then. Every acknowledged command is in a
majority of the logs, so if all servers were killed and edited together, either a server with a
correct replay becomes leader or none does. Without a leader, the servers stop and leave their files
untouched until the old code runs or an operator accepts the replay (`quorum.storage._acceptance`).
"""

from __future__ import annotations

from logging import WARNING
from typing import Final

import trio
from attrs import evolve

from quorum._core.events import Recovered
from quorum._core.messages import Digest, Index, Term
from quorum._log import log_event
from quorum._machine.command_code import CommandCode, UnreadableCall
from quorum._server.loop import Loop
from quorum.errors import MachineFailed
from quorum.storage._acceptance import directory_of, load_accepted
from quorum.storage._applied_record import AppliedRecord
from quorumkit._library_status import library_release

NO_LEADER_TIMEOUTS: Final = 20
"""Election timeouts without a leader after which a server that needs the state stops."""


def without_tail(recovered: Recovered, record: AppliedRecord | None) -> Recovered:
    """Drop the entries that the snapshot covers, so that no other server gets and applies them.

    An earlier release may have applied these entries, and the current code could give another
    result. A follower that needs them gets the snapshot instead, except in a tie.
    """
    if record and record.divergence and not record.divergence.is_decided:
        return recovered
    entries = recovered.entries.slice(recovered.mark.index + 1, recovered.entries.last + 1)
    return evolve(recovered, entries=entries, base_term=recovered.mark.term)


def applied_index_of(record: AppliedRecord | None, recovered: Recovered) -> Index:
    """Return the last entry that the server is known to have applied, and so to be committed."""
    if record is not None:
        index = record.digests[-1].index
        if index > recovered.mark.index and _term_at(recovered, index) == record.term:
            return index
    return recovered.mark.index


async def replay(loop: Loop, recovered: Recovered, record: AppliedRecord | None) -> None:
    """Replay the log. If the result cannot be trusted, ask for the leader's state.

    Raises:
        MachineFailed: it cannot be trusted, and the cluster has no other server.

    """
    await loop.applier.restore(recovered.mark)
    try:
        await _replay_if_trusted(loop, recovered, record)
    except UnreadableCall as error:
        loop.on_unreadable_call(error)


async def _replay_if_trusted(
    loop: Loop, recovered: Recovered, record: AppliedRecord | None
) -> None:
    assert loop.recorder is not None
    problem = "" if record is None else await _replay_and_compare(loop, recovered, record)
    if problem and record != await load_accepted(loop.storage):
        loop.request_leader_snapshot(problem, _replay_error(loop, problem, _former_release(record)))
        return
    if problem:
        text = "%(server)s starts because an operator has accepted its replay, although %(problem)s"
        log_event(WARNING, "replay_accepted", text, server=loop.id, problem=problem)
    await _replay_through(loop, recovered, applied_index_of(record, recovered))
    await loop.recorder.begin(record.last_led_term if record else 0)


async def stop_without_leader(loop: Loop) -> None:
    """Raise `MachineFailed` if the server ever needs a state, and no leader is there to send it."""
    timeout = NO_LEADER_TIMEOUTS * loop.config.election_timeout
    while True:
        await loop.state_discarded.wait()
        loop.state_discarded = trio.Event()
        last_leader_contact = trio.current_time()
        while not loop.applier.has_state:
            if loop.role_state.leader is not None:
                last_leader_contact = trio.current_time()
            elif (
                trio.current_time() - last_leader_contact > timeout
                and loop.core.statistics().needs_state
            ):
                assert loop.failure_without_state is not None
                raise loop.failure_without_state
            await trio.sleep(loop.config.heartbeat)


async def _replay_and_compare(loop: Loop, recovered: Recovered, record: AppliedRecord) -> str:
    assert loop.digests is not None
    assert loop.recorder is not None
    if loop.core.is_diverged:
        return ""
    start = recovered.mark.index
    applied = applied_index_of(record, recovered)
    verified_index = start
    checksum_offsets = set[int]()
    for recorded in record.digests:
        if not start <= recorded.index <= applied:
            continue
        await _replay_through(loop, recovered, recorded.index)
        if recorded.index > start and (state := await _comparable_state(loop, recorded)):
            if state != recorded.state:
                return _describe_divergence(verified_index, recorded.index, "another state")
            verified_index = recorded.index
            checksum_offsets = set()
        # The recorded sum of results and ours may have begun at different snapshots. So they need
        # not be equal, but their difference must be the same at each digest.
        checksum_offsets.add((recorded.results - loop.digests.position().results) % 2**64)
    if len(checksum_offsets) > 1:
        return _describe_divergence(verified_index, applied, "other results")
    code = loop.recorder.code
    former = _former_release(record)
    if former and code.follows_library_version:
        return ""
    if record.code != code.identity and _has_unverified_commands(
        code, recovered, record, verified_index
    ):
        return (
            f"{_describe_change(code, former)}, and nothing shows that the commands "
            f"after entry {verified_index} still have the effect that their callers were told of"
        )
    return ""


async def _replay_through(loop: Loop, recovered: Recovered, index: Index) -> None:
    await loop.applier.replay_entries(recovered.entries.slice(loop.applier.index + 1, index + 1))


async def _comparable_state(loop: Loop, recorded: Digest) -> bytes:
    """Return the digest of the present state; empty if it cannot be compared with this one."""
    assert loop.digests is not None
    if not recorded.state or recorded.format != loop.digests.encoding():
        return b""
    return await loop.digests.hash_current_state()


def _has_unverified_commands(
    code: CommandCode, recovered: Recovered, record: AppliedRecord, verified_index: Index
) -> bool:
    applied = applied_index_of(record, recovered)
    if record.has_triggers:  # the edit may have removed them
        code = evolve(code, has_triggers=True)
    return any(
        (entry.index <= applied or entry.term != record.last_led_term) and code.runs_in(entry)
        for entry in recovered.entries.slice(verified_index + 1, recovered.entries.last + 1)
    )


def _term_at(recovered: Recovered, index: Index) -> Term | None:
    entries = recovered.entries
    return entries.terms[index - entries.first] if entries.first <= index <= entries.last else None


def _describe_divergence(after: Index, last: Index, difference: str) -> str:
    return (
        f"the commands in entries {after + 1} to {last} now give {difference} than the first time"
    )


def _former_release(record: AppliedRecord | None) -> str:
    """Return the release of quorumkit that wrote the record, if it is known to be another one."""
    if record is None or library_release() in ("", record.library_release):
        return ""
    return record.library_release


def _describe_change(code: CommandCode, former_release: str) -> str:
    if not code.is_stable:
        return "the code has no file and no `__release__`, so it counts as edited"
    return "the code has changed with the release" if former_release else "the code was edited"


def _replay_error(loop: Loop, problem: str, former_release: str) -> MachineFailed:
    accept = f"`quorum accept {directory_of(loop.storage) or 'DIRECTORY'}`"
    if former_release:
        return MachineFailed(
            f"{loop.id} did not stop cleanly with quorumkit {former_release}, and cannot restore "
            f"its state with quorumkit {library_release()}: {problem}. No other server has sent "
            f"the state, so it stops with its data intact. Start it once as it was deployed with "
            f"{former_release}, stop it cleanly, and then start this release. Or accept what this "
            f"release makes of the log, with {accept}"
        )
    return MachineFailed(
        f"{loop.id} cannot restore its state from its log: {problem}. No other server has sent the "
        f"state, so it stops with its data intact. The old code must run once: start it, stop it "
        f"cleanly, and then start the new code. Or accept what this code makes of the log, with "
        f"{accept}; do that if the old code was stuck in a command. If the code is the same, a "
        f'command is not deterministic: see "The old code must run once" in the runbook'
    )
