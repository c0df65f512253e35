"""Patroni's interface to a distributed configuration store (DCS), implemented on `Leases`.

The keys and their values match what Patroni keeps in etcd. All reads are linearizable. Requests for
the cluster's state and for the leader lock raise `DCSError` on quorum loss, so that a primary
demotes itself or enters failsafe mode. Other writes return False.
"""

from __future__ import annotations

import json
import linecache
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from logging import ERROR, getLogger
from typing import Any

from patroni import dcs, global_config
from patroni.exceptions import DCSError, PatroniFatalException

import quorumkit
from quorum import QuorumError
from quorum.batteries import Change, Lease, Leases
from quorum_patroni.store import Store

log_event = partial(quorumkit.log_event, getLogger("quorum"))

STATUS_SECONDS = 1.0
"""The timeout of writes that Patroni repeats in each cycle. Its time budget for demoting a primary
(`loop_wait + 2 * retry_timeout <= ttl`) has no room for long waits here."""


class Quorum(dcs.AbstractDCS):  # type: ignore[misc]
    """Patroni creates this if its configuration has a section `quorum`.

    `patroni.dcs.AbstractDCS` documents the methods.
    """

    def __init__(self, config: dict[str, Any], mpp: Any) -> None:
        super().__init__(config, mpp)
        self._ttl = int(config.get("ttl") or 30)
        self._retry_timeout = float(config.get("retry_timeout") or 10)
        self._was_primary = False
        """True if this process has seen a primary's data directory, running or stopped."""
        linecache.clearcache()  # attrs leaves 0.5 MB of generated source code there
        try:
            self._store = Store(config, self._on_change)
        except (QuorumError, OSError) as error:
            raise PatroniFatalException(f"Raft cannot start: {error}") from None

    @property
    def ttl(self) -> int:
        """The seconds after which the leader lock and the members' keys expire."""
        return self._ttl

    def set_ttl(self, ttl: int) -> None:
        """Use this TTL from the next write on."""
        self._ttl = ttl

    def set_retry_timeout(self, retry_timeout: int) -> None:
        """Set the request timeout, in seconds."""
        self._retry_timeout = retry_timeout

    # Reading.

    def _load_cluster(self, path: str, loader: Callable[[str], Any]) -> Any:
        return loader(path)

    def _postgresql_cluster_loader(self, path: str) -> Any:
        return self._parse(self._read(path))

    def _mpp_cluster_loader(self, path: str) -> dict[int, Any]:
        groups: dict[int, dict[str, Lease[str]]] = defaultdict(dict)
        for key, lease in self._read(path).items():
            group, _, name = key.partition("/")
            if name and self._mpp.group_re.match(group):
                groups[int(group)][name] = lease
        return {group: self._parse(keys) for group, keys in groups.items()}

    def _read(self, path: str) -> dict[str, Lease[str]]:
        found = self._call(lambda leases: leases.read(Leases.items, path))
        return {key.removeprefix(path): lease for key, lease in found.items()}

    def _parse(self, keys: Mapping[str, Lease[str]]) -> Any:
        """Return Patroni's `Cluster` for the keys of one PostgreSQL cluster."""
        values = {key: lease.value for key, lease in keys.items()}

        def parsed(kind: Any, key: str) -> Any:
            return kind.from_node(keys[key].version, values[key]) if key in keys else None

        members = {
            name: dcs.Member.from_node(lease.version, name, None, lease.value)
            for key, lease in keys.items()
            if (name := key.removeprefix(self._MEMBERS)) != key
        }
        leader = failsafe = None
        if lock := keys.get(self._LEADER):
            holder = members.get(lock.value, dcs.Member(-1, lock.value, None, {}))
            leader = dcs.Leader(lock.version, None, holder)
        with suppress(KeyError, ValueError):
            failsafe = json.loads(values[self._FAILSAFE])
        return dcs.Cluster(
            values.get(self._INITIALIZE),
            parsed(dcs.ClusterConfig, self._CONFIG),
            leader,
            dcs.Status.from_node(values.get(self._STATUS, values.get(self._LEADER_OPTIME))),
            list(members.values()),
            parsed(dcs.Failover, self._FAILOVER),
            parsed(dcs.SyncState, self._SYNC) or dcs.SyncState.empty(),
            parsed(dcs.TimelineHistory, self._HISTORY),
            failsafe,
        )

    def watch(self, leader_version: int | None, timeout: float) -> bool:
        """Sleep until the next cycle is due; return True if woken early by a change."""
        woken = bool(super().watch(leader_version, timeout))
        self.event.clear()
        return woken

    def _on_change(self, change: Change[str]) -> None:
        """Start Patroni's next cycle at once if it has to act on this change."""
        if change.key == self.leader_path:
            if change.kind != "put" or change.value != self._name:
                self.event.set()
        elif change.key in (self.config_path, self.sync_path):
            self.event.set()

    # The leader lock.

    def attempt_to_acquire_leader(self) -> bool:
        """Take the lock, unless this is a standby that cannot know whether it lacks rows."""
        if not self._may_lead():
            log_event(
                ERROR,
                "patroni_promotion_refused",
                "%(node)s is not promoted: it is a standby, and the store has never had a primary, "
                "so it may lack acknowledged rows. Start Patroni on the former primary. If that is "
                "lost, or waits too, choose the node with the highest LSN in `patronictl list`, "
                "and run `patronictl failover --candidate NAME`",
                node=self._name,
            )
            return False
        return self._acquire_or_renew()

    def _may_lead(self) -> bool:
        """Return False for a standby in a new store, unless an operator has chosen it.

        The first holder of the lock writes `config`. The key `initialize` proves less: a former
        primary writes it before its recovery, during which a standby would win the race.
        """
        if self._was_primary or global_config.is_standby_cluster:  # the latter promotes no node
            return True
        cluster = self.cluster or self.get_cluster()
        is_chosen = cluster.failover is not None and cluster.failover.candidate == self._name
        return cluster.config is not None or is_chosen

    def _acquire_or_renew(self) -> bool:
        async def acquire(leases: Any) -> bool:
            key = self.leader_path
            name = self._name
            lock = await leases.read(Leases.get, key)
            if lock is None:
                return bool(await leases.do(Leases.put, key, name, self._ttl, 0))
            return lock.value == name and bool(
                await leases.do(Leases.renew, key, self._ttl, lock.version)
            )

        return bool(self._call(acquire))

    def _update_leader(self, leader: Any) -> bool:  # noqa: ARG002 - it may be out of date
        return self._acquire_or_renew()

    def take_leader(self) -> bool:
        """Take the lock unconditionally, after this node has bootstrapped the database."""
        return bool(self._write(Leases.put, self.leader_path, self._name, self._ttl))

    def _delete_leader(self, leader: Any) -> bool:  # noqa: ARG002 - it may be out of date
        async def release(leases: Any) -> bool:
            lock = await leases.read(Leases.get, self.leader_path)
            is_ours = lock is not None and lock.value == self._name
            return is_ours and await leases.do(Leases.delete, self.leader_path, lock.version)

        with suppress(DCSError):
            return bool(self._call(release))
        return False

    # Other keys.

    def touch_member(self, data: dict[str, Any]) -> bool:
        """Publish this node's state for one TTL. Patroni calls this at the end of each cycle."""
        self._was_primary |= data.get("role") in ("primary", "demoted")
        value = json.dumps(data, separators=(",", ":"))
        stored = self._write(Leases.put, self.member_path, value, self._ttl, seconds=STATUS_SECONDS)
        cluster = self.cluster
        if data.get("role") == "primary" and cluster and len(cluster.members) > 1:
            # If one machine had both roles, its loss would delay the lock's expiry by an election.
            self._store.avoid_leadership()
        return bool(stored)

    def initialize(self, create_new: bool = True, sysid: str = "") -> bool:  # noqa: FBT001, FBT002
        """Claim the right to bootstrap the database, or store its system identifier."""
        return bool(self._put(self.initialize_path, sysid, 0 if create_new else None))

    def cancel_initialization(self) -> bool:
        """Let another node bootstrap the database."""
        return bool(self._write(Leases.delete, self.initialize_path))

    def delete_cluster(self) -> bool:
        """Delete all keys of this PostgreSQL cluster."""
        return bool(self._write(Leases.delete_prefix, self.client_path("")))

    def set_failover_value(self, value: str, version: int | None = None) -> bool:
        """Store a request for a failover or a switchover."""
        return bool(self._put(self.failover_path, value, version))

    def set_config_value(self, value: str, version: int | None = None) -> bool:
        """Store the dynamic configuration."""
        return bool(self._put(self.config_path, value, version))

    def set_history_value(self, value: str) -> bool:
        """Store the history of timelines."""
        return bool(self._put(self.history_path, value, None))

    def set_sync_state_value(self, value: str, version: int | None = None) -> int | bool:
        """Store the synchronous standbys; return the new version, or False."""
        return self._put(self.sync_path, value, version) or False

    def delete_sync_state(self, version: int | None = None) -> bool:
        """Delete the synchronous standbys."""
        return bool(self._write(Leases.delete, self.sync_path, version))

    def _write_leader_optime(self, last_lsn: str) -> bool:
        return self._put_status(self.leader_optime_path, last_lsn)

    def _write_status(self, value: str) -> bool:
        return self._put_status(self.status_path, value)

    def _write_failsafe(self, value: str) -> bool:
        return self._put_status(self.failsafe_path, value)

    # Requests.

    def _put(self, key: str, value: str, version: int | None) -> int:
        return self._write(Leases.put, key, value, None, version)

    def _put_status(self, key: str, value: str) -> bool:
        return bool(self._write(Leases.put, key, value, seconds=STATUS_SECONDS))

    def _write(self, command: Callable[..., int], *args: object, seconds: float = 0.0) -> int:
        with suppress(DCSError):
            return int(self._call(lambda leases: leases.do(command, *args), seconds))
        return 0

    def _call(self, request: Callable[[Any], Awaitable[Any]], seconds: float = 0.0) -> Any:
        try:
            return self._store.call(request, seconds or self._retry_timeout)
        except (QuorumError, OSError) as error:
            log_event(ERROR, "patroni_request_failed", "%(error)s", error=str(error))
            raise DCSError(str(error)) from None
