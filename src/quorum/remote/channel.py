"""A client's connection to one server at a time. When that fails, it moves on to the next one."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final

import trio

from quorum.calls.batches import CallBatch
from quorum.calls.retry import FinalError
from quorum.core.messages import ClusterId, Members
from quorum.errors import (
    ClusterRecovered,
    ConfigError,
    Indeterminate,
    MachineTooOld,
    Overloaded,
    ProposalError,
    ProtocolError,
    QuorumError,
    Stopped,
    Unavailable,
    WrongCluster,
)
from quorum.net.client_port import introduce, keep_alive
from quorum.net.connection import Connection
from quorum.net.tls import Tls
from quorum.remote import protocol
from quorum.trio.futures import Waiter
from quorumkit.addresses import parse_address
from quorumkit.cluster_ids import succeeds
from quorumkit.errors import reason_of
from quorumkit.nursery import background_tasks
from quorumkit.system import is_uwsgi_master
from quorumkit.versions import Versions

CONNECT_SECONDS: Final = 2.0
"""Time for a connection and its handshake, before the next server is tried."""

MEMBERS_SECONDS: Final = 2.0
"""The interval at which a client refreshes the member list, to follow membership changes."""

_HELLO: Final = protocol.pack(0, "hello", *protocol.VERSIONS)


class _Line:
    """One connection, and the requests that wait for its replies."""

    def __init__(self, address: str, name: str) -> None:
        self.address, self.name = address, name
        self.connection: Connection | None = None
        """None before the handshake and after the end."""
        self.dialled = trio.Event()
        self.scope = trio.CancelScope()
        self.waiters: dict[int, Waiter] = {}
        self.batches: dict[int, CallBatch] = {}
        """The batches under way, which may be answered in parts."""
        self.reads: set[int] = set()
        """The reads and upgrades under way, by number. The end would stop their work."""

    async def exchange(self, number: int, pack: Callable[[], bytes]) -> Any:
        """Send a request and return its reply; raise `Unavailable` if it could not be sent."""
        message = pack()
        if self.connection is not None and self.connection.buffered:
            await self.connection.wait_room(len(message))
            message = pack()  # without the calls that were cancelled meanwhile
        if self.connection is None:
            raise Unavailable("the connection has ended")
        self.connection.send((message,))
        waiter = self.waiters[number] = Waiter()
        try:
            return await waiter.wait()
        except trio.Cancelled:
            if number in self.reads and self.connection is not None:  # frees the server's thread
                self.connection.send((protocol.pack(0, "cancel", number),))
            raise
        finally:
            del self.waiters[number]

    def deliver(self, reply: list[Any]) -> None:
        """Hand over a reply or a part of one, unless its caller was cancelled."""
        match reply:
            case [number, protocol.PART, answers]:
                if batch := self.batches.get(number):
                    batch.settle(protocol.answers_of(answers, len(batch.calls)))
                    if number in self.reads:
                        batch.drop_if_given_up()
            case [number, *_] if number in self.waiters:
                self.waiters[number].settle(reply)

    def close(self, why: str) -> None:
        """End the connection. Its unanswered requests are in doubt."""
        self.connection = None
        self.scope.cancel()
        self.dialled.set()
        for waiter in self.waiters.values():
            waiter.fail(Indeterminate(why))


class View:
    """The ID of the cluster that a caller used last. After a recovery, one request fails."""

    def __init__(self) -> None:
        self._cluster_id = ""

    def move_to(self, cluster_id: ClusterId) -> None:
        """Note the cluster that the next request goes to; raise `FinalError` if it is another."""
        before, self._cluster_id = self._cluster_id, cluster_id
        if before and before != cluster_id:
            raise FinalError(_recovered)

    def tell_again(self) -> None:
        """Let the next request fail too, because the error has reached no caller."""
        self._cluster_id = "an earlier cluster"


class Channel:
    """Sends each request once, to the server that answered last."""

    def __init__(self, servers: Iterable[str], tls: Tls | None, nursery: trio.Nursery) -> None:
        self._given = dict(map(_parse_server, servers))
        if not self._given:
            raise ConfigError("a client needs the address of at least one server")
        self._names = self._given
        """The name in each server's certificate, by address."""
        self._addresses = deque(self._given)
        self._failures: dict[str, str] = {}
        """The newest error of each address since the last success."""
        self._cluster_id = ""
        self._tls, self._nursery = tls, nursery
        self._numbers = count(1)
        self._line: _Line | None = None

    async def request(
        self, view: View, seconds: float, *fields: object, batch: CallBatch | None = None
    ) -> Any:
        """Make one attempt with a timeout, and return its result.

        The calls of a `batch` are the last field. They are settled as their answers come.

        Raises `Unavailable` if the request had no effect, and `Indeterminate` if that is unknown.
        A query that a server's release does not know is sent to the others. If none knows it, that
        is a TypeError.
        """
        refused: set[str] = set()
        while True:
            line = self._open_line()
            try:
                return await self._request(line, view, seconds, fields, batch)
            except MachineTooOld as error:
                refused.add(line.address)
                if refused.issuperset(self._addresses):
                    raise TypeError(str(error)) from None
                self._leave(line, str(error))

    async def _request(
        self,
        line: _Line,
        view: View,
        seconds: float,
        fields: tuple[object, ...],
        batch: CallBatch | None,
    ) -> Any:
        deadline = trio.current_time() + seconds
        await trio.lowlevel.checkpoint()
        if not line.dialled.is_set():
            with trio.move_on_at(deadline):
                await line.dialled.wait()
            if not line.dialled.is_set():
                self._failures[line.address] = f"no answer within {seconds:g} s"
                raise Unavailable(self._describe_failures())
        number = next(self._numbers)

        def pack() -> bytes:
            return protocol.pack(number, *fields, *([batch.requests()] if batch else ()))

        view.move_to(self._cluster_id)
        if batch:
            line.batches[number] = batch
        if fields[0] in ("read", "watch", "upgrade"):
            line.reads.add(number)
        try:
            with trio.fail_at(deadline):
                result = protocol.result_of(await line.exchange(number, pack))
        except Overloaded:
            raise  # the other servers would say the same
        except (Unavailable, Indeterminate, trio.TooSlowError) as error:
            self._leave(line, reason_of(error) or f"no answer within {seconds:g} s")
            kind = Unavailable if isinstance(error, Unavailable) else Indeterminate
            raise kind(self._describe_failures()) from None
        finally:
            line.reads.discard(number)
            line.batches.pop(number, None)
            if line is not self._line and not line.reads:
                line.close("the connection has ended")
        self._failures.clear()
        if batch:
            batch.settle(protocol.answers_of(result, len(batch.calls)))
        return result

    def learn(self, members: Members) -> None:
        """Add the members' addresses to the given ones; refuse a server of another cluster.

        A client follows its cluster through a recovery, and never returns to the old servers.
        """
        ours, theirs = self._cluster_id, members.cluster_id
        if ours and theirs != ours and not succeeds(theirs, ours):
            raise WrongCluster(f"it is not a member of the cluster with ID {ours}")
        self._cluster_id = members.cluster_id
        self._names = {address: name for name, address in members.addresses} | self._given
        in_turn = dict.fromkeys((*self._addresses, *self._names))
        self._addresses = deque(address for address in in_turn if address in self._names)

    def _open_line(self) -> _Line:
        if self._nursery.cancel_scope.cancel_called:
            raise FinalError(closed)
        if self._line is None:
            self._line = _Line(self._addresses[0], self._names[self._addresses[0]])
            self._addresses.rotate(-1)
            self._nursery.start_soon(self._run, self._line)
        return self._line

    def _leave(self, line: _Line, why: str) -> None:
        """Send all requests to the next server, except for the reads that this one has begun."""
        if line is self._line:
            self._line = None
            self._failures[line.address] = why
            for number in line.waiters.keys() - line.reads:
                line.waiters[number].fail(Indeterminate(why))
            if not line.reads:
                line.close(why)

    def _describe_failures(self) -> str:
        return "; ".join(f"{address}: {why}" for address, why in self._failures.items())

    async def _run(self, line: _Line) -> None:
        why = "it closed the connection"
        try:
            with line.scope, trio.fail_after(CONNECT_SECONDS) as handshake:
                async with await trio.open_tcp_stream(*parse_address(line.address)) as raw:
                    stream = await introduce(raw, self._tls, line.name)
                    async with keep_alive(stream) as connection:
                        await self._greet(connection)
                        handshake.relative_deadline = float("inf")
                        await self._deliver_replies(line, connection)
        except trio.TooSlowError:
            why = f"no answer within {CONNECT_SECONDS:g} s"
        except (OSError, QuorumError, TypeError, ValueError, trio.BrokenResourceError) as error:
            why = reason_of(error) or why
        finally:
            self._leave(line, why)
            line.close(why)

    async def _greet(self, connection: Connection) -> None:
        connection.send((_HELLO,))
        try:
            (body,) = await connection.receive()
        except (OSError, ValueError) as error:
            raise ConnectionError(
                "it refused this client: check the TLS settings, and see the server's log. A "
                "server of quorumkit 0.2 refuses all later clients"
            ) from error
        self.learn(_read_hello(protocol.unpack(body)))

    async def _deliver_replies(self, line: _Line, connection: Connection) -> None:
        async with background_tasks() as nursery:
            nursery.start_soon(self._follow_members, line)
            line.connection = connection
            line.dialled.set()
            try:
                while bodies := await connection.receive():
                    for reply in map(protocol.unpack, bodies):
                        line.deliver(reply)
            finally:
                line.connection = None  # now, because other tasks run while it is being closed

    async def _follow_members(self, line: _Line) -> None:
        while True:
            await trio.sleep(MEMBERS_SECONDS)
            if not line.waiters and is_uwsgi_master():
                self._leave(line, "the connection was idle")
                return
            number = next(self._numbers)  # the replies to cancellations have the number 0
            pack = partial(protocol.pack, number, "hello", *protocol.VERSIONS)
            with suppress(ProposalError):
                self.learn(_read_hello(await line.exchange(number, pack)))


def _read_hello(reply: list[Any]) -> Members:
    """Return the members in the reply to `hello`, if the server speaks one of our versions."""
    match protocol.result_of(reply):
        case [int(oldest), int(newest), bytes(members), *_]:
            protocol.agree(client=protocol.VERSIONS, server=Versions(oldest, newest))
            return Members.from_bytes(members)
        case _:
            raise ProtocolError("its handshake is invalid")


def _parse_server(text: str) -> tuple[str, str]:
    """Return the address in `[name=]host:port`, and the name that the certificate must contain."""
    name, _, address = text.strip().rpartition("=")
    try:
        host, _ = parse_address(address)
    except ValueError as error:
        raise ConfigError(f"a server is host:port or name=host:port: {error}") from None
    return address, name or host


def closed(in_doubt: bool) -> Stopped:  # noqa: FBT001 - see FinalError
    """Return the error for a request of a client that is closed."""
    return Stopped("this client is closed", in_doubt=in_doubt)


def _recovered(in_doubt: bool) -> ClusterRecovered:  # noqa: FBT001 - see FinalError
    return ClusterRecovered(
        "the cluster was recovered, or restored from a backup, so acknowledged writes may be lost: "
        "read the state again, and go on",
        in_doubt=in_doubt,
    )
