"""The connections of a client, and the choice of the one that gets its requests.

New requests go to the *current* connection. A connection that was replaced is *retired*: it gets no
further requests, and is closed when it has none left. A new connection to the client's home is
*probed* before it becomes the current one.
"""

from __future__ import annotations

from random import Random
from typing import Any, Final

from quorum._client.core.choice import DIAL_LEADER_AFTER_BATCHES, Dial, ServerChoice
from quorum._client.core.cluster import KnownCluster
from quorum._client.core.connection import (
    CHECK_SECONDS,
    SILENT_CHECKS_MAX,
    ClientConnection,
    HelloReply,
)
from quorum._client.core.output import Disconnect, Output, Transmit
from quorum._client.core.queues import RequestQueues
from quorum._client.core.requests import ClientRequest
from quorum._machine.session_requests import close_request
from quorum.errors import Unavailable, WrongCluster
from quorumkit._dialer.policy import DialError
from quorumkit._errors import reason_of

PROBE_CHECKS_MAX: Final = 5
"""Checks after which a client stops waiting for its home to pass a read barrier."""


class ConnectionPool:
    """The connections of one core. It returns the requests of a failed one to the queues."""

    def __init__(
        self, output: Output, queues: RequestQueues, cluster: KnownCluster, random: Random
    ) -> None:
        self._output = output
        self._queues = queues
        self._cluster = cluster
        self.choice: ServerChoice = ServerChoice(cluster, random)
        self.connections: list[ClientConnection] = []
        self.current: ClientConnection | None = None
        self.needs_better_server: bool = False
        """True if the current connection stays only until a better one is found."""
        self._was_connected = self._has_skipped_server = False

    def flush(self) -> None:
        """Transmit the output of all connections, and close the retired ones that are unused."""
        for connection in self.connections[:]:
            if connection is not self.current and not connection.awaits_reply:
                self._disconnect(connection)
            elif connection.unsent_frames:
                self._output.effects.append(Transmit(connection, connection.take_output()))

    def close(self) -> None:
        """Close the session and all connections, without waiting for any server."""
        if self.current is not None and self._queues.session is not None:
            # Best effort: if this is lost, the session expires.
            self.current.send("propose", close_request(self._queues.session.id))
            self._output.effects.append(Transmit(self.current, self.current.take_output()))
        for connection in list(self.connections):
            self._disconnect(connection)

    # Gaining a connection.

    def dial_when_due(self, now: float) -> None:
        """Dial if the client needs a connection, and the pause after a failure is over."""
        if self._queues.requests or (self._was_connected and now < self._queues.idle_at):
            due = self.choice.next_dial_at(is_idle=not self._queues.requests)
            if now >= due:
                self._output.effects.append(self.choice.dial(now))
            else:
                self._output.wake_at(due)

    def maybe_dial_leader(self, connection: ClientConnection, now: float) -> None:
        """Count an answered batch, and dial the leader once that is worth its cost."""
        connection.batches_answered += 1
        if connection is self.current and connection.batches_answered >= DIAL_LEADER_AFTER_BATCHES:
            assert connection.hello_reply is not None
            if dial := self.choice.dial_leader(connection.hello_reply, now):
                self._output.effects.append(dial)

    def dial_failed(self, dial: Dial, error: DialError, now: float) -> None:
        """Note that no server was reached."""
        self.choice.dial_ended(dial, error.errors)
        if not dial.is_move:
            self.choice.note_failure(None, reason_of(error), now)
        if self.current is None:
            self._queues.restart_unsent_watches(now)

    def connected(self, dial: Dial, connection: ClientConnection, now: float) -> None:
        """Take a connection that has passed its handshake, if it is better than the current one."""
        self.choice.dial_ended(dial)
        self.connections.append(connection)
        if self._queues.is_closed:
            self._disconnect(connection)
        elif dial.is_move and connection.server == self.choice.home:
            self._probe(connection, now)
        elif self._is_better_connection(dial, connection, now):
            self._make_current(connection, now)
        else:
            self._disconnect(connection)

    def _is_better_connection(self, dial: Dial, new: ClientConnection, now: float) -> bool:
        hello_reply = new.hello_reply
        assert hello_reply is not None
        if self.current is None:
            return not self._should_skip_server(new)
        if dial.is_move:
            return hello_reply.leader == hello_reply.server and hello_reply.has_capacity
        self.needs_better_server = bool(self.current.suspect_reason)
        if self.needs_better_server and new.suspect_reason:
            self.choice.avoid(new)
            self.choice.note_failure(new.server, new.suspect_reason, now)
            return False
        return self.needs_better_server

    def _should_skip_server(self, new: ClientConnection) -> bool:
        """Skip one server without a leader, which would answer a waiting stale read with old data.

        The next connection is taken in any case, because the whole cluster may lack a leader.
        """
        has_choice = len(self._cluster.names) > 1 and not self._has_skipped_server
        self._has_skipped_server = (
            has_choice
            and bool(new.suspect_reason)
            and any(request.is_stale for request in self._queues.ready)
        )
        if self._has_skipped_server:
            self.choice.avoid(new)
        return self._has_skipped_server

    def _probe(self, home: ClientConnection, now: float) -> None:
        """Ask for a read barrier, because a server may not know yet that it is broken."""
        assert home.hello_reply is not None
        is_ready = not (home.hello_reply.is_behind or home.hello_reply.why_not_ready)
        if is_ready and home.hello_reply.members.cluster_id == self._cluster.id:
            home.probe_number = home.send("status")
            self._output.start_checks(now)

    def handle_probe_reply(self, home: ClientConnection, reply: list[Any], now: float) -> None:
        """Return to the home server if it has passed the read barrier."""
        home.probe_number = None
        has_passed = reply[1:2] == [None]
        if has_passed and not self._must_stay_away():
            self.choice.note_return(now)
            self._make_current(home, now)

    def _must_stay_away(self) -> bool:
        """Return whether a request must avoid the home server, even if it is healthy."""
        if self.current is not None and self.current.has_backup:
            return True
        return any(
            request.operation == "transfer" or request.outdated_servers
            for request in self._queues.requests
            if not request.is_long_poll
        )

    def _make_current(self, connection: ClientConnection, now: float) -> None:
        if self._was_connected:
            for throttle in self._queues.throttles.values():
                throttle.reconnected_at = now
        replaced = self.current
        self.current = connection
        self._was_connected = True
        if replaced is not None and self.needs_better_server:
            self._reclaim_requests(replaced, now)
        self.needs_better_server = False
        connection.checks_since_retired = 0
        self._update_members(connection, now)
        self._output.start_checks(now)

    def _update_members(self, connection: ClientConnection, now: float) -> None:
        assert connection.hello_reply is not None
        try:
            self._cluster.learn(connection.hello_reply.members)
        except WrongCluster as error:
            self.retire(connection, reason_of(error), now)

    def handle_later_hello(
        self, connection: ClientConnection, previous: HelloReply, now: float
    ) -> None:
        """Learn from a server's reply to a hello that was repeated after the handshake."""
        assert connection.hello_reply is not None
        cluster_id = connection.hello_reply.members.cluster_id
        is_first_id = cluster_id and not previous.members.cluster_id
        if is_first_id or connection is self.current:
            self._update_members(connection, now)
        if is_first_id:  # these requests were sent before the first election
            for request in connection.requests.values():
                request.view.pin(cluster_id)
        is_idle = not self._queues.requests
        if is_idle and connection is self.current and not connection.suspect_reason:
            self.choice.note_success(connection.server)

    # Losing a connection.

    def retire(self, connection: ClientConnection, reason: str, now: float) -> None:
        """Retire a connection whose server cannot serve, and try the other servers first."""
        connection.has_failed = True
        if connection is self.current:
            self.current = None
            self.choice.avoid(connection)
            self.choice.note_failure(connection.server, reason, now)

    def disconnected(self, connection: ClientConnection, reason: str, now: float) -> None:
        """Retry the requests that were pending on a broken connection."""
        if connection in self.connections:
            if connection is self.current:
                self.choice.note_failure(connection.server, reason, now)
            for request in list(connection.requests.values()):
                self.retry_elsewhere(request, now, may_have_arrived=True)
            self._disconnect(connection)

    def retry_elsewhere(
        self, request: ClientRequest, now: float, *, may_have_arrived: bool
    ) -> None:
        """Retry a request that its connection cannot serve, if another connection could."""
        if request.operation == "backup_part":  # only that connection had the snapshot open
            self._queues.fail(request, Unavailable(self.choice.problems))
        else:
            self._queues.retry(request, now, may_have_arrived=may_have_arrived)

    def _reclaim_requests(self, retired: ClientConnection, now: float) -> None:
        """Retry a retired connection's requests, except those whose work would be repeated."""
        assert retired.hello_reply is not None
        is_former_cluster = retired.hello_reply.members.cluster_id != self._cluster.id
        for request in list(retired.requests.values()):
            if not request.is_expensive or (is_former_cluster and request.is_long_poll):
                self._queues.retry(request, now, may_have_arrived=True)

    def _disconnect(self, connection: ClientConnection) -> None:
        if connection is self.current:
            self.current = None
        self.connections.remove(connection)
        self._output.effects.append(Disconnect(connection))

    # Periodic checks.

    def check(self, now: float) -> None:
        """Look for servers that have gone silent, and for a better one."""
        for connection in self.connections[:]:
            connection.check()
            if connection.is_silent:
                self._drop_silent(connection, now)
            elif connection is self.current:
                self._check_current(connection, now)
            else:
                self._check_retired(connection, now)

    def _drop_silent(self, connection: ClientConnection, now: float) -> None:
        reason = f"no data has come for {CHECK_SECONDS * SILENT_CHECKS_MAX:g} s"
        for request in connection.requests.values():
            request.set_suspect()
        self._queues.suspect_waiting_calls()
        self.retire(connection, reason, now)
        self.disconnected(connection, reason, now)

    def _check_current(self, connection: ClientConnection, now: float) -> None:
        self.needs_better_server = connection.should_be_replaced
        if self.needs_better_server:
            self.choice.avoid(connection)
        elif dial := self.choice.dial_home(connection.server, now):
            self._output.effects.append(dial)

    def _check_retired(self, connection: ClientConnection, now: float) -> None:
        connection.checks_since_retired += 1
        if connection.checks_since_retired > PROBE_CHECKS_MAX:
            connection.probe_number = None
        # The replies that were on their way have had time to arrive. But a healthy server
        # keeps its writes, because a refusal by the next one would leave their outcome unknown.
        is_healthy = not (connection.has_failed or connection.suspect_reason)
        has_writes = any(request.writes for request in connection.requests.values())
        if connection.checks_since_retired > 1 and not (is_healthy and has_writes):
            self._reclaim_requests(connection, now)

    def release_current(self) -> None:
        """Stop using the current connection, without blaming its server."""
        self.current = None
