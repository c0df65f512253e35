"""Replicates the primary data centre's tokens, policies and roles into a secondary one.

A primary that has lost its disks comes back as a new cluster, whose tables are empty until a backup
is restored. The copy may then be the last one, and applications depend on it. Replication therefore
pauses if the primary is a different cluster and following it would delete tokens. It resumes when
that cluster has all of them, or when an operator calls `Tokens.accept_primary`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from logging import WARNING
from typing import Final, NoReturn

from attrs import evolve, frozen

from catalog._agent.access.buckets import Comparer, Difference, Digests, rows_in
from catalog._calls.servers import Servers
from catalog._cluster.log import log_event
from catalog._registry.access.authorizer import Authorizer
from catalog._registry.access.part import ANY_CLUSTER, PRIMARY_CLUSTER, Tokens
from catalog._registry.access.values import ANONYMOUS, AccessRows, Token
from catalog._registry.calls import Reply
from catalog.errors import QuorumError
from quorumkit._errors import reason_of

ROWS_MAX: Final = 32
"""The maximum number of rows that one command copies. A policy can have some hundred kilobytes."""


@frozen
class ReplicationStatus:
    """The state of token replication in a data centre. Times are seconds since the epoch."""

    source: str = ""
    """The primary data centre; empty if this one manages its own tokens."""
    running: bool = False
    """True if the last attempt succeeded."""
    index: int = 0
    """The primary's index up to which all changes have been replicated."""
    last_success: float | None = None
    last_error: float | None = None
    last_error_message: str = ""


@frozen
class Primary:
    """The servers of the primary data centre."""

    name: str
    export: Callable[[int | None], Awaitable[Reply[AccessRows]]]
    """See `AccessServer.export`."""
    difference: Callable[[Digests, int | None], Awaitable[Reply[Difference]]]
    """See `AccessServer.difference`."""
    cluster_id: Callable[[], Awaitable[str]]
    """Returns the part of the primary's cluster ID that a recovery keeps."""


class Replication:
    """The work of a secondary data centre's leader."""

    def __init__(self, authorizer: Authorizer) -> None:
        self.status = ReplicationStatus()
        self._authorizer = authorizer
        self._comparer = Comparer()

    async def run(self, primary: Primary, servers: Servers, followed_id: str) -> NoReturn:
        """Replicate the primary's changes until an error occurs; record that error and raise it.

        `followed_id` is the ID of the cluster from which the current copy came; empty if unknown.
        """
        try:
            await self._follow(primary, servers, followed_id)
        except QuorumError as error:
            self._record_error(reason_of(error))
            raise

    async def _follow(self, primary: Primary, servers: Servers, followed_id: str) -> NoReturn:
        """Fetch and apply each change, but pause while that would delete valid tokens."""
        after = None  # the primary's index at the last fetch; `None` fetches without waiting
        cluster_id = await primary.cluster_id()
        while True:
            is_same_cluster = followed_id == cluster_id
            if is_same_cluster:
                ours, theirs = await self._fetch_differences(primary, servers, after)
            else:  # our copy came from another cluster, so `_tokens_at_risk` needs all rows
                ours, theirs = await self._fetch_all(primary, servers, after)

            id_after_fetch = await primary.cluster_id()
            if id_after_fetch != cluster_id:
                # The primary was replaced, and either cluster may have sent the rows. Start over.
                cluster_id = id_after_fetch
                after = None
                continue
            at_risk = self._tokens_at_risk(ours, theirs.value, followed_id, cluster_id)
            if at_risk:
                self._report_pause(primary.name, len(at_risk))
            else:
                await self._replicate(servers, ours, theirs)
                if not is_same_cluster:
                    await servers.do(Tokens.note_cluster, PRIMARY_CLUSTER, cluster_id)
            after = theirs.index

    async def _fetch_differences(
        self, primary: Primary, servers: Servers, after: int | None
    ) -> tuple[AccessRows, Reply[AccessRows]]:
        """Return our version and the primary's of the rows that may differ.

        If `after` is given, wait until the primary's index is higher.
        """
        digests = await servers.read(self._comparer.digests)
        reply = await primary.difference(digests, after)
        ours = await servers.read(rows_in, reply.value.buckets)
        return ours, Reply(reply.value.rows, reply.index)

    async def _fetch_all(
        self, primary: Primary, servers: Servers, after: int | None
    ) -> tuple[AccessRows, Reply[AccessRows]]:
        """Like `_fetch_differences`, but return all rows."""
        theirs = await primary.export(after)
        our_export = await servers.read(Tokens.export, local=True)
        return our_export.value, theirs

    def _tokens_at_risk(
        self, ours: AccessRows, theirs: AccessRows, followed_id: str, cluster_id: str
    ) -> list[Token]:
        """Return the valid tokens that we would delete by replicating a different cluster.

        Our rows came from the cluster `followed_id`, and theirs come from `cluster_id`. No token is
        at risk if the two clusters are the same, or if an operator has accepted any primary.
        """
        if followed_id in (cluster_id, ANY_CLUSTER):
            return []
        if not followed_id:  # no ID is recorded yet, so recognize the cluster by its tokens
            shared_accessors = _accessors(ours) & _accessors(theirs)
            if shared_accessors:
                return []
        only_ours = [token for key, token in ours.tokens.items() if key not in theirs.tokens]
        has_expired = self._authorizer.has_expired
        return [token for token in only_ours if token and not has_expired(token.expires)]

    async def _replicate(
        self, servers: Servers, ours: AccessRows, theirs: Reply[AccessRows]
    ) -> None:
        """Make our rows equal to the primary's, and record the success."""
        for changes in _diff_batches(ours, theirs.value):
            await servers.do(Tokens.mirror, changes)
        now = self._authorizer.wall_clock()
        self.status = evolve(self.status, running=True, index=theirs.index, last_success=now)

    def _report_pause(self, primary: str, at_risk_count: int) -> None:
        text = (
            f"token replication is paused: {primary} is a new cluster, and lacks {at_risk_count} "
            f"of the tokens that are valid here. Restore its backup, or run "
            f"`catalog acl accept-primary` here to delete them. Until then, no change in "
            f"{primary} takes effect here"
        )
        log_event(WARNING, "acl_replication_paused", "%(reason)s", reason=text)
        self._record_error(text)

    def _record_error(self, text: str) -> None:
        now = self._authorizer.wall_clock()
        self.status = evolve(self.status, running=False, last_error=now, last_error_message=text)


def _accessors(rows: AccessRows) -> set[str]:
    """Return the accessor IDs of all tokens but the anonymous one, which every cluster has."""
    accessors = {token.accessor for token in rows.tokens.values() if token}
    return accessors - {ANONYMOUS.accessor}


def _diff_batches(ours: AccessRows, theirs: AccessRows) -> Iterator[AccessRows]:
    """Yield batches of changes that turn `ours` into `theirs`; `None` deletes a row.

    Policies and roles come first, because tokens refer to them.
    """
    no_changes = AccessRows(tokens={}, policies={}, roles={})
    for table in ("policies", "roles", "tokens"):
        old = getattr(ours, table)
        new = getattr(theirs, table)
        changed_keys = _changed_keys(old, new)
        for start in range(0, len(changed_keys), ROWS_MAX):
            batch_keys = changed_keys[start : start + ROWS_MAX]
            rows = {key: new.get(key) for key in batch_keys}
            yield evolve(no_changes, **{table: rows})


def _changed_keys(old: Mapping[str, object], new: Mapping[str, object]) -> list[str]:
    """Return the sorted keys of the rows that were added, changed or deleted."""
    all_keys = old.keys() | new.keys()
    return sorted(key for key in all_keys if old.get(key) != new.get(key))
