"""A client of a replicated object that is not a cluster member.

async with quorum.connect(["10.0.0.1:7000", "10.0.0.2:7000"]) as counter:
    await counter.do(Counter.add, 5)
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from pathlib import Path as FilePath
from random import Random
from typing import Any, Concatenate, Final, Generic, ParamSpec, TypeAlias, TypeVar

import trio
from attrs import frozen

from quorum.calls.batches import Batches, CallBatch, QueuedCall
from quorum.calls.retry import FinalError, retry
from quorum.calls.session import LazySession
from quorum.calls.undo import Claim, Claims
from quorum.codec import unpack_mark
from quorum.core.messages import Index, Members, NodeId, Term
from quorum.errors import (
    AppliedWithoutResult,
    ClusterRecovered,
    CommandFailed,
    ConfigError,
    Indeterminate,
    ProposalError,
    ProtocolError,
    Unavailable,
)
from quorum.net.tls import Tls
from quorum.objects.commands import CommandMethod, Path, command_of
from quorum.objects.failures import as_own_type
from quorum.remote import protocol
from quorum.remote.channel import Channel, View, closed
from quorum.remote.methods import check_query, describe
from quorum.storage.disk import Disk
from quorum.trio.backup_file import write_backup
from quorum.trio.counters import CallMeter
from quorumkit.addresses import address_list
from quorumkit.errors import reason_of
from quorumkit.nursery import shielded_tasks
from quorumkit.system import require_trio

P = ParamSpec("P")
R = TypeVar("R")

TIMEOUT: Final = 15.0
"""The default timeout of a call in seconds."""

REPEAT_SECONDS: Final = 15.0
"""A request without a reply for so long is sent to the next server, where it has no second effect.
That is not done with a read or an upgrade, whose query or rehearsal would begin again."""


@frozen
class Status:
    """The cluster as seen by a server that is in contact with the majority."""

    leader: NodeId | None
    term: Term
    members: Members


Connect: TypeAlias = "Callable[[], AbstractAsyncContextManager[Client]]"
"""Opens another client with the same settings."""


class _Calls:
    """The connection, session and retry policy that a client shares with its parts."""

    def __init__(self, channel: Channel, root: Any, claims: Claims, again: Connect) -> None:
        timeout = claims.timeout
        self.connect_again = again
        self.channel, self.root, self.claims = channel, root, claims
        self.timeout, self.view = timeout, View()
        claims.on_unseen_recovery = self.view.tell_again
        self.backup_lock = trio.Lock()
        """A server keeps one snapshot open for each client."""
        self.attempt = partial(channel.request, self.view, min(timeout, REPEAT_SECONDS))
        self.retry: Callable[..., Awaitable[Any]] = partial(retry, random=Random(), timeout=timeout)
        self.session = LazySession(partial(self.attempt, "propose"), Random(), timeout)
        batches = partial(Batches, claims.nursery, closed=closed, meter=CallMeter())
        self.writes = batches(partial(self._write, patient=False), writes=True)
        self.patient_writes = batches(partial(self._write, patient=True), writes=True)
        self.reads = batches(self._read, writes=False)

    async def _write(self, batch: CallBatch, *, patient: bool) -> None:
        attempt = partial(self.attempt, "propose", batch=batch)
        await self.session.propose(b"", via=attempt, patient=patient, waited=batch.waited)

    async def _read(self, batch: CallBatch) -> None:
        request = "read", os.urandom(protocol.READ_ID_BYTES)
        attempt = partial(self.channel.request, self.view, self.timeout, *request, batch=batch)
        await self.retry(attempt, writes=False, waited=batch.waited)


class Client:
    """A connection to a replicated object, or to a part of one. `connect` creates it.

    Any task may use it. Calls go to one server, and are repeated at the others if that one fails.
    After the timeout of `connect` they raise `Unavailable`, or `Indeterminate` if a write is in
    doubt. After its block they raise `Stopped`.
    The first call after a restore or a recovery of the cluster raises `ClusterRecovered`.
    """

    def __init__(self, calls: _Calls, path: Path = (), *, patient: bool = False) -> None:
        self._calls, self._path, self._patient = calls, path, patient

    async def do(
        self, command: Callable[Concatenate[Any, P], R], *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Apply a command exactly once, and return its result; see `Replica.do` for the errors."""
        return await self._write(command, args, kwargs).result()

    def _write(self, command: Callable[..., R], args: Any, kwargs: Any) -> QueuedCall[R]:
        command_of(command)  # raises if it is not marked
        calls = self._calls
        known = describe(calls.root, self._path, command)
        request = known.encode_request(self._path, args, kwargs)
        batches = calls.patient_writes if self._patient else calls.writes
        return QueuedCall(batches, partial(_result_of_write, known), request, known)

    async def do_or_undo(
        self,
        act: Callable[[Client], Awaitable[R]],
        undo: Callable[[Client, R], Awaitable[object]],
    ) -> R:
        """See `Replica.do_or_undo`."""
        return await self._claim(act, undo).wait()

    async def read(
        self, query: Callable[Concatenate[Any, P], R], *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Call a method that changes nothing on a server, and return its result (linearizable).

        Raises:
            TypeError: `query` is not a public method of the class. A lambda cannot be sent.
            CommandFailed: the method raised an exception, whose class the error has, too.

        """
        return await self._read(query, args, kwargs).result()

    def _read(self, query: Callable[..., R], args: Any, kwargs: Any) -> QueuedCall[R]:
        check_query(query)
        known = describe(self._calls.root, self._path, query)
        request = known.encode_request(self._path, args, kwargs)
        return QueuedCall(self._calls.reads, known.client_result, request)

    def watch(
        self, query: Callable[Concatenate[Any, P], R], *args: P.args, **kwargs: P.kwargs
    ) -> AsyncIterator[R]:
        """Iterate over the results of `read`: the current one, and each later one that differs.

        Of several quick changes only the last may be seen. Results never go back in time, also if
        the server changes. The iterator can be used again after `Unavailable`, and after
        `ClusterRecovered`, which says that the next result may be older than the last one.
        """
        check_query(query)
        return _Watch(self._calls, self._path, query, args, kwargs)

    def part(self, choose: Callable[[Any], object]) -> Client:
        """Return the client for the object in a field: `client.part(lambda app: app.stock)`."""
        chosen = choose(_Fields(self._path))
        if not isinstance(chosen, _Fields):
            raise TypeError("`part` needs a function that returns a field of its argument")
        return Client(self._calls, chosen(), patient=self._patient)

    async def status(self) -> Status:
        """Return the leader and the members."""
        attempt = partial(self._calls.attempt, "status")
        leader, term, members = await self._calls.retry(attempt, writes=False)
        status = Status(leader, term, Members.from_bytes(members))
        self._calls.channel.learn(status.members)
        return status

    async def add_member(self, name: NodeId, address: str) -> Index:
        """See `Server.add_member`."""
        return await self._change("", name, address)

    async def remove_member(self, name: NodeId) -> Index:
        """See `Server.remove_member`."""
        return await self._change(name, "", "")

    async def replace_member(self, old: NodeId, new: NodeId, address: str) -> Index:
        """See `Server.replace_member`."""
        if not old or not new:
            raise ValueError("a server's name must not be empty")
        return await self._change(old, new, address)

    async def transfer_leadership(self, to: NodeId | None = None) -> None:
        """See `Server.transfer_leadership`. The client finds the leader by itself."""
        await self._calls.retry(partial(self._calls.attempt, "transfer", to or ""))

    async def upgrade(self, version: int) -> None:
        """See `Server.upgrade`."""
        calls = self._calls
        attempt = partial(calls.channel.request, calls.view, calls.timeout, "upgrade", version)
        try:
            await calls.retry(attempt)
        except CommandFailed as failed:
            raise as_own_type(failed) from None

    async def backup(self, path: str | FilePath, *, disk: Disk | None = None) -> Index:
        """Save the cluster's state to a file on this machine; see `Server.backup`.

        The timeout of `connect` limits the server's snapshot, but not the whole transfer.
        """
        calls = self._calls
        begin = partial(calls.channel.request, calls.view, calls.timeout, "backup")
        async with calls.backup_lock:
            packed, size = await calls.retry(begin, writes=False)
            mark = unpack_mark(packed)
            await write_backup(FilePath(path), mark, _RemoteSnapshot(calls, mark.index, size), disk)
        return mark.index

    def _connect_again(self) -> AbstractAsyncContextManager[Client]:
        """Return a new client of the whole object, for a forked process."""
        return self._calls.connect_again()

    def _same_part_of(self, root: Client) -> Client:
        return Client(root._calls, self._path)

    def _claim(
        self,
        act: Callable[[Client], Awaitable[R]],
        undo: Callable[[Client, R], Awaitable[object]],
    ) -> Claim[R]:
        patient = Client(self._calls, self._path, patient=True)
        return Claim(self._calls.claims, partial(act, patient), partial(undo, patient))

    async def _change(self, old: str, new: str, address: str) -> Index:
        in_doubt = False

        async def attempt() -> Any:
            nonlocal in_doubt
            try:
                return await self._calls.attempt("change", old, new, address, in_doubt)
            except Indeterminate:
                in_doubt = True
                raise

        index: Index = await self._calls.retry(attempt)
        return index


def _result_of_write(command: CommandMethod, answer: bytes) -> Any:
    try:
        return command.client_result(answer)
    except TypeError as error:
        raise AppliedWithoutResult(f"{command}: {error}") from error


class _Watch(AsyncIterator[R], Generic[R]):
    """Asks the servers for an answer that differs from the last one (long polling)."""

    def __init__(
        self,
        calls: _Calls,
        path: Path,
        query: Callable[..., R],
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
    ) -> None:
        self._calls, self._view = calls, View()
        self._query = describe(calls.root, path, query)
        self._request = self._query.encode_request(path, args, kwargs)
        self._seen = b""

    async def __anext__(self) -> R:
        answer = None
        while answer is None:
            try:
                answer = await self._poll()
            except ClusterRecovered:
                self._seen = b""
                raise
            except CommandFailed as failed:
                raise as_own_type(failed) from None
        self._seen = protocol.digest(answer)
        result: R = self._query.client_result(answer)
        return result

    async def _poll(self) -> Any:
        """Return a new answer or None. Retries do not wait for a change, so the timeout holds."""
        calls, read_id = self._calls, os.urandom(protocol.READ_ID_BYTES)
        request = ("watch", self._request, self._seen)
        attempt = partial(calls.channel.request, self._view)
        if self._seen:
            try:
                with suppress(Indeterminate, Unavailable):
                    return await attempt(
                        calls.timeout + protocol.POLL_SECONDS, *request, True, read_id
                    )
            except FinalError as final:
                raise final.make_error(False) from None
        at_once = partial(attempt, calls.timeout, *request, False, read_id)
        return await calls.retry(at_once, writes=False)


@frozen
class _RemoteSnapshot:
    """A `StoredSnapshot` that a server has opened for this client."""

    calls: _Calls
    index: Index
    size: int

    async def read(self, offset: int, size: int) -> bytes:
        """Return the next part. The server chooses the same size, `CHUNK_BYTES`."""
        try:
            part: bytes = await self.calls.attempt("backup_part", self.index, offset)
        except (ProposalError, FinalError) as error:
            raise Unavailable(
                f"the backup was interrupted, take it again: {reason_of(error)}"
            ) from error
        if len(part) != min(size, self.size - offset):
            raise ProtocolError("the server has sent a part of the wrong size")
        return part

    def close(self) -> None:
        """Do nothing: the server closes it after the last part, or with the connection."""


class _Fields:
    """Records the attributes that are read from it; a call returns their names."""

    def __init__(self, path: Path) -> None:
        self.__path = path

    def __getattr__(self, name: str) -> _Fields:
        return _Fields((*self.__path, name))

    def __call__(self) -> Path:
        return self.__path


@asynccontextmanager
async def connect(
    servers: Iterable[str],
    state_type: Any = None,
    *,
    tls: Tls | None = None,
    timeout: float = TIMEOUT,  # noqa: ASYNC109 - it limits each call, not this function
) -> AsyncIterator[Client]:
    """Use the replicated object of a cluster (`open_replica`) without being a member.

    The first call opens the connection. The client learns further addresses from the servers.

    Args:
        servers: `host:port` of one or more servers, as in their `TcpLinks`. With TLS write
            `name=host:port`, unless the server's certificate contains the host name.
        state_type: the type of the replicated object. It is needed only if generic classes contain
            more than plain values, as `Dict[str, Job]` does. Without it, calls that take or return
            such values raise TypeError.
        tls: the client's certificate. It must name a member, or one of the servers' `Tls.clients`.
        timeout: seconds after which a call raises `Unavailable` or `Indeterminate`.

    Raises:
        ConfigError: there is no address, or an address or the timeout is invalid.

    """
    require_trio("quorum")
    if not (isinstance(timeout, int | float) and timeout > 0):
        raise ConfigError(f"timeout is {timeout!r}, must be above 0 s; `math.inf` means never")
    servers = list(address_list(servers))
    again = partial(connect, servers, state_type, tls=tls, timeout=timeout)
    async with shielded_tasks() as nursery:
        claims = Claims(nursery, timeout)
        calls = _Calls(Channel(servers, tls, nursery), state_type, claims, again)
        try:
            yield Client(calls)
        finally:
            await claims.finish()
            await calls.session.close()
