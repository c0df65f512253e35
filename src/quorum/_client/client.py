"""A client for using a replicated object from outside the cluster.

async with quorum.connect(["10.0.0.1:7000", "10.0.0.2:7000"]) as counter:
    await counter.do(Counter.add, 5)
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from copy import copy
from functools import partial
from itertools import count
from logging import WARNING
from math import inf
from pathlib import Path as FilePath
from random import Random
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Final,
    Generic,
    NamedTuple,
    ParamSpec,
    TypeVar,
    cast,
)

import cbor2
import trio
from attrs import define, field, frozen

from quorum._calls.methods import describe, describe_query
from quorum._calls.protocol import AGE, SHOW, TIMEOUT, UNCHANGED, WITH_BASE
from quorum._calls.undo import UndoableCall, UndoableCalls
from quorum._client.core.choice import LockedOut
from quorum._client.core.client import ClientCore
from quorum._client.core.cluster import ClusterView, KnownCluster, Servers
from quorum._client.core.requests import READ, WATCH, WRITE, RemoteCall
from quorum._client.drivers.base import ClientDriver
from quorum._client.drivers.on_trio import TrioDriver, open_driver
from quorum._client.handshakes import handshake_with
from quorum._client.last_reads import ROWS_MIN, LastRead, LastReads
from quorum._core.messages import Index, Members, NodeId, Term
from quorum._log import log_event
from quorum._objects.commands import CommandMethod, Path, command_of
from quorum._objects.guarded import with_credential
from quorum._objects.large_results import digest_of_answer
from quorum._objects.rows import ReceivedRows, is_patch, split_patch
from quorum._values.immutable import LastAnswers, is_shareable
from quorum._values.mutability import is_immutable
from quorum._variables import inherited_passwords, tls_from_environment
from quorum.errors import (
    AppliedWithoutResult,
    ClusterRecovered,
    ConfigError,
    ProposalError,
    ProtocolError,
    Unavailable,
)
from quorum.net._tls import BaseTls, choose_tls
from quorumkit._bridge.callers import Watch
from quorumkit._dialer.on_trio import OpenStream
from quorumkit._errors import reason_of
from quorumkit._net.addresses import address_list, format_address
from quorumkit._progress import note_progress
from quorumkit._system import is_uwsgi_master, require_trio

P = ParamSpec("P")
R = TypeVar("R")
if TYPE_CHECKING:  # with the default, a client that was not given its class takes any command
    import typing_extensions

    from quorum.storage._disk import Disk

    S = typing_extensions.TypeVar("S", default=Any)
else:
    S = TypeVar("S")


READY_SECONDS: Final = 2.0
"""A server that does not answer `is_ready` within this time counts as not ready."""

SERVERS_VARIABLE: Final = "QUORUM_SERVERS"
"""`quorum serve` sets this for its application, where `connect()` reads it."""


@frozen
class Status:
    """The cluster as seen by a server that is in contact with a quorum."""

    leader: NodeId | None
    term: Term
    members: Members


@define(eq=False)
class SharedClientState:
    """The state that a client shares with its parts, and with its facade for asyncio or threads."""

    servers: Servers
    state_type: Any
    tls: BaseTls | None
    timeout: float
    open_stream: OpenStream | None
    cluster: KnownCluster
    random: Random | None = None
    idle_timeout: float = inf
    prefer: str | None = None
    view: ClusterView = field(factory=ClusterView)
    last_answers: LastAnswers = field(factory=LastAnswers)
    last_reads: LastReads = field(factory=LastReads)
    watch_ids: Iterator[int] = field(factory=count)
    driver: TrioDriver = field(init=False)
    undoable_calls: UndoableCalls = field(init=False)
    direct_driver: ClientDriver | None = None
    """The driver with which a facade makes its calls outside the trio thread."""

    def new_core(self) -> ClientCore:
        """Return the core for a driver."""
        random = self.random or Random()
        idle_timeout = 0.0 if is_uwsgi_master() else self.idle_timeout
        return ClientCore(self.cluster, self.tls, self.timeout, random, idle_timeout=idle_timeout)

    def call(self, operation: str, *arguments: object) -> RemoteCall[Any]:
        """Return a call that sends these plain values, and returns the server's raw answer."""
        return RemoteCall(operation, arguments, lambda answer: answer, self.view)

    def reconnect_after_fork(self) -> AbstractAsyncContextManager[Client]:
        """Return another client with the same settings, for a forked process."""
        return connect(
            self.servers,
            self.state_type,
            tls=self.tls,
            timeout=self.timeout,
            idle_timeout=self.idle_timeout,
            prefer=self.prefer,
            pin_cluster=self.cluster.is_pinned,
            open_stream=self.open_stream,
        )


class EncodedQuery(NamedTuple):
    """A query with its arguments, and what is needed to read its answers."""

    method: CommandMethod
    keys: tuple[bytes, ...]
    """The call with its token, and without it; see `LastAnswers`."""
    client: SharedClientState

    @property
    def data(self) -> bytes:
        """The call as it is sent."""
        return self.keys[0]

    def read(self, *, is_stale: bool) -> RemoteCall[Any]:
        """Return the call for one result. If the last one was large, it asks for a patch."""
        last = self.client.last_reads.get(self.data)
        decode: Callable[[bytes], Any] = partial(self._decode_read, last)
        decode = partial(_result_with_age, decode) if is_stale else decode
        call = RemoteCall(READ, self.data, decode, self.client.view)
        call.is_stale = is_stale
        call.query_name = self.method.method.__qualname__
        if last is not None:
            base = [self.data, last.digest, str(last.rows.location)]
            call.data_with_base = WITH_BASE + cbor2.dumps(base)
        return call

    def decode(
        self, base: ReceivedRows | None, answer: bytes, rows_min: int = 0
    ) -> tuple[Any, ReceivedRows | None]:
        """Return the whole result, from a patch for `base` or any other answer.

        Also return the base for the next answer, if the result has at least `rows_min` rows.
        """
        (spans, body) = split_patch(answer)
        location = self.method.row_location
        # The body of a patch must not displace the last whole result.
        keys = self.keys if spans is None else (b"patch " + self.keys[-1],)
        result, is_shared = self.client.last_answers.decode(keys, self.method.client_result, body)
        rows = (
            ReceivedRows.of(location, result, rows_min, is_shared=is_shared) if location else None
        )
        if spans is None:
            if rows is None or rows.has_mutable_records:
                return result, None
            return result if is_shared else rows.result(), rows
        if base is None or rows is None:
            raise TypeError(f"the result of {self.method} does not match its annotation")
        rows = base.patched(spans, rows)
        return rows.result(), rows

    def _decode_read(self, last: LastRead | None, answer: bytes) -> Any:
        if last is not None and answer == UNCHANGED:
            return last.rows.result() if last.shared is None else last.shared
        base, rows_min = (None, ROWS_MIN) if last is None else (last.rows, 0)
        result, rows = self.decode(base, answer, rows_min)
        if rows is not None:
            size = len(answer) + (last.size if last is not None and is_patch(answer) else 0)
            is_shared = rows.are_immutable and is_shareable(result) and is_immutable(rows.envelope)
            shared = result if is_shared else None
            read = LastRead(digest_of_answer(answer), rows, size, shared)
            self.client.last_reads.keep(self.data, read)
        return result


class Client(Generic[S]):
    """A connection to a replicated object or one of its parts. Created by `connect`.

    Any task may use it. The client talks to one server at a time (see `prefer` in `connect`), and
    retries on another server if its own fails. When the `connect` timeout expires, calls raise
    `Unavailable`, or `Indeterminate` if a write's outcome is unknown. After the `connect` block
    exits, they raise `Stopped`. The first call after the cluster is restored or recovered raises
    `ClusterRecovered`.
    """

    def __init__(
        self,
        shared: SharedClientState,
        path: Path = (),
        *,
        no_timeout: bool = False,
        token: str = "",
    ) -> None:
        self._shared = shared
        self._path = path
        self._no_timeout = no_timeout
        self._token = token

    async def do(
        self, command: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Apply a command exactly once on every server, and return its result.

        If the caller is cancelled, the command is applied at most once, possibly later.

        Raises:
            TypeError, ValueError: the cluster cannot accept this command or these arguments.
            CommandFailed: the method raised an exception. The error is also an instance of that
                exception's class.
            AppliedWithoutResult: the command was applied, but its result cannot be sent.
            Overloaded: the cluster is too busy to answer in time; nothing was written.
            Unavailable: the call timed out; nothing was written.
            Indeterminate: the call timed out; the command may have been applied, or may still be.

        """
        return await self._shared.driver.run(self._write(command, args, kwargs))

    def _write(self, command: Callable[..., R], args: Any, kwargs: Any) -> RemoteCall[R]:
        command_of(command)  # raises if it is not marked
        method_info = describe(self._shared.state_type, self._path, command)
        data = with_credential(self._token, method_info.encode_request(self._path, args, kwargs))
        call = RemoteCall(
            WRITE, data, partial(_result_of_write, method_info), self._shared.view, method_info
        )
        call.has_no_timeout = self._no_timeout
        return call

    async def do_or_undo(
        self,
        act: Callable[[Client[S]], Awaitable[R]],
        undo: Callable[[Client[S], R], Awaitable[object]],
    ) -> R:
        """Return the result of `act`, or pass it to `undo` if the caller has stopped waiting.

        Use this for commands that acquire something. Both functions run in trio, receive a client
        whose `do` has no timeout, and keep running in the background after the caller has given up.
        If `act` cannot start in time, the caller gets `Overloaded` or `Unavailable`.
        """
        return await self._undoable_call(act, undo).wait()

    async def read(
        self, query: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Perform a linearizable read: call a read-only method on a server; return its result.

        Raises:
            TypeError: `query` is not a public method of the class. A lambda cannot be sent.
            CommandFailed: the method raised an exception. The error is also an instance of that
                exception's class.

        """
        return await self._shared.driver.run(self._read(query, args, kwargs))

    async def read_stale(
        self, query: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Perform a stale read from one server's local state. Works even without a quorum.

        Unlike with `read`, the result may miss acknowledged writes, and may be older than a
        previous result from another server.
        """
        result, _age = await self.read_stale_with_age(query, *args, **kwargs)
        return result

    async def read_stale_with_age(
        self, query: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[R, float]:
        """Return the result of `read_stale` and an upper bound on its staleness, in seconds.

        The result reflects every write older than this age. The age stays below about a second
        while the server can reach a quorum, and grows otherwise. It is infinite if unknown, as
        after a restart without a quorum.
        """
        return await self._shared.driver.run(self._stale_read_call(query, args, kwargs))

    def _read(self, query: Callable[..., R], args: Any, kwargs: Any) -> RemoteCall[R]:
        return self._encode_query(query, args, kwargs).read(is_stale=False)

    def _stale_read_call(
        self, query: Callable[..., R], args: Any, kwargs: Any
    ) -> RemoteCall[tuple[R, float]]:
        return self._encode_query(query, args, kwargs).read(is_stale=True)

    def watch(
        self, query: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> Watch[R]:
        """Yield the result of `read`, now and whenever it changes.

        Rapid changes may be coalesced. The watch survives outages, during which its `connected` is
        false. Results never go back in time, even after a failover, unless the cluster is recovered
        or restored from a backup. The watch raises `Unavailable` only if the servers reject this
        client, for example because of a wrong secret.

        Each result is yours to modify. If it consists of a table's rows, or of other immutable
        values, only the changed ones are sent.
        """
        return AsyncWatch(self._encode_query(query, args, kwargs), self._shared.driver.run)

    def _encode_query(self, query: Callable[..., R], args: Any, kwargs: Any) -> EncodedQuery:
        method_info = describe_query(self._shared.state_type, self._path, query)
        call = method_info.encode_request(self._path, args, kwargs)
        keys = (with_credential(self._token, call), call) if self._token else (call,)
        return EncodedQuery(method_info, keys, self._shared)

    def with_token(self, token: str) -> Client[S]:
        """Return a client that presents this token to a `Guarded` class, on the same connection.

        Each of its methods raises `Denied` if the class does not allow the request.
        """
        return Client(self._shared, self._path, no_timeout=self._no_timeout, token=token)

    def part(self, choose: Callable[[S], R]) -> Client[R]:
        """Return the client for the object in a field: `client.part(lambda app: app.stock)`."""
        chosen = choose(cast("S", _PathRecorder(self._path)))
        if not isinstance(chosen, _PathRecorder):
            raise TypeError("`part` needs a function that returns a field of its argument")
        return Client(self._shared, chosen(), no_timeout=self._no_timeout, token=self._token)

    def __repr__(self) -> str:
        addresses = ",".join(map(format_address, self._shared.cluster.given))
        part = f", part {'.'.join(self._path)}" if self._path else ""
        return f"<quorum.Client of {addresses or 'no server'}{part}>"

    async def status(self) -> Status:
        """Return the leader and the members."""
        leader, term, members = await self._request("status")
        status = Status(leader, term, Members.from_bytes(members))
        self._shared.cluster.learn(status.members)
        return status

    async def is_ready(self) -> bool:
        """Return whether a server passed to `connect` is ready; see `Server.is_ready`.

        Under `quorum serve ... -- COMMAND`, that is the local server, so use this for readiness
        probes. Other calls would succeed even without it, by failing over to another machine.
        """
        shared = self._shared
        cluster = self._shared.cluster
        cluster.refresh()
        for address in cluster.given:
            with trio.move_on_after(READY_SECONDS):
                hello_reply = await handshake_with(address, cluster, shared.tls, shared.open_stream)
                if not isinstance(hello_reply, str) and not hello_reply.why_not_ready:
                    return True
        return False

    async def add_member(self, name: NodeId, address: str) -> Index:
        """Add a server at `host:port` as a learner, and return the index of the change.

        It is promoted to voter once it has caught up. Raises the same errors as
        `Server.add_member`.
        """
        return await self._change_members("", name, address)

    async def remove_member(self, name: NodeId) -> Index:
        """Permanently remove a server from the cluster, and return the index of the change.

        Its vote no longer counts once this returns. Raises the same errors as
        `Server.remove_member`.
        """
        return await self._change_members(name, "", "")

    async def replace_member(self, old: NodeId, new: NodeId, address: str) -> Index:
        """Start replacing a server with a new one at `host:port`; return the change's index.

        Stop the old server only once the new one is ready. See `Server.replace_member` for details.
        """
        if not old or not new:
            raise ValueError("a server's name must not be empty")
        return await self._change_members(old, new, address)

    async def transfer_leadership(self, to: NodeId | None = None) -> None:
        """Transfer leadership to this voter, or by default to the most up-to-date one.

        Returns once the target is the leader, or raises `ChangeRefused` if it cannot take over.
        """
        await self._request("transfer", to or "", self._token)

    async def upgrade(self, version: int) -> None:
        """Irreversibly switch the cluster to this version of the class; see `Server.upgrade`.

        Raises `ChangeRefused` unless all members and learners support the version.
        """
        await self._request("upgrade", version, self._token)

    async def backup(self, path: str | FilePath, *, disk: Disk | None = None) -> Index:
        """Save the cluster's state to a file on this machine; see `Server.backup`.

        It may take any time. The `connect` timeout applies only while no healthy server responds.
        """
        from quorum.codec import unpack_mark  # noqa: PLC0415 - it loads Raft's core
        from quorum.storage._backup_file import write_backup  # noqa: PLC0415 - likewise

        shared = self._shared
        # A server keeps one snapshot open for each connection, so a backup has one of its own.
        async with open_driver(shared.new_core(), shared.open_stream) as driver:
            note_progress("waiting for a server to take a snapshot of its state")
            packed, size = await driver.run(shared.call("backup", self._token))
            mark = unpack_mark(packed)
            snapshot = _RemoteSnapshot(shared, driver, mark.index, size)
            await write_backup(FilePath(path), mark, snapshot, disk)
        return mark.index

    def _undoable_call(
        self,
        action: Callable[[Client[S]], Awaitable[R]],
        undo: Callable[[Client[S], R], Awaitable[object]],
    ) -> UndoableCall[R]:
        without_timeout = Client(self._shared, self._path, no_timeout=True, token=self._token)
        return UndoableCall(
            self._shared.undoable_calls,
            partial(action, without_timeout),
            partial(undo, without_timeout),
        )

    async def _change_members(self, old: str, new: str, address: str) -> Index:
        index: Index = await self._request("change", old, new, address, self._token)
        return index

    async def _request(self, operation: str, *arguments: object) -> Any:
        return await self._shared.driver.run(self._shared.call(operation, *arguments))


def with_own_view(client: Client[S]) -> Client[S]:
    """Return a client for a background task, which must not consume `ClusterRecovered`."""
    shared = copy(client._shared)  # noqa: SLF001 - of this module
    shared.view = ClusterView()
    return Client(shared, client._path, token=client._token)  # noqa: SLF001 - as above


async def read_as_json(client: Client, field: str, *, stale: bool = False) -> bytes:
    """Return the object, or the value at a path in it, for `quorum show`."""
    shared = client._shared  # noqa: SLF001 - only the command needs this
    token = client._token  # noqa: SLF001
    data = with_credential(token, cbor2.dumps([SHOW, {"field": field}]))
    call = RemoteCall(READ, data, bytes, shared.view)
    call.is_stale = stale
    answer = await shared.driver.run(call)
    return answer[AGE.size :] if stale else answer


def _result_with_age(decode: Callable[[bytes], Any], answer: bytes) -> tuple[Any, float]:
    (age,) = AGE.unpack_from(answer)
    return decode(answer[AGE.size :]), age


def _result_of_write(command: CommandMethod, answer: bytes) -> Any:
    try:
        return command.client_result(answer)
    except TypeError as error:
        raise AppliedWithoutResult(f"{command}: {error}") from error


class _WatchUpdate(NamedTuple):
    """A decoded answer of a watch."""

    result: Any
    rows: ReceivedRows | None
    has_changed: bool
    """False if the last result was repeated, as happens after a failover to another server."""


class RemoteWatch(Generic[R]):
    """Makes the calls of a watch. Each asks for an answer that differs from the last one.

    The watch advances only when a caller takes a result, so a cancelled caller misses nothing.
    """

    def __init__(self, query: EncodedQuery, run: Callable[[RemoteCall[_WatchUpdate]], Any]) -> None:
        self._query = query
        self._run = run
        self._watch_id = next(query.client.watch_ids)
        self._view = ClusterView()
        self._last_digest = b""
        """The digest of the last answer."""
        self._last_cluster_id = ""
        """The ID of the cluster that gave the last answer."""
        self._rows: ReceivedRows | None = None
        """The last result, if a patch can be applied to it."""
        self._is_suspect = False

    @property
    def connected(self) -> bool:
        """True if the last request was answered. If not, the last result may be out of date."""
        return self._view.is_connected

    @contextmanager
    def _next_call(self) -> Iterator[RemoteCall[_WatchUpdate]]:
        """Yield the call for the next result. After a recovery, that is the current one."""
        is_resumed = self._last_cluster_id == self._view.cluster_id
        last_digest, base = (self._last_digest, self._rows) if is_resumed else (b"", None)
        location = self._query.method.row_location
        patch_options = (
            (self._watch_id, str(location)) if location and (base or not last_digest) else ()
        )
        data = self._query.data, last_digest, *patch_options
        call = RemoteCall(WATCH, data, partial(self._decode, base), self._view)
        call.is_suspect = self._is_suspect
        try:
            yield call
        except Exception:  # an answer that cannot be decoded is reported only once
            self._advance(call, None)
            raise
        finally:
            self._is_suspect = call.is_suspect and call.answer is None

    def _decode(self, base: ReceivedRows | None, answer: bytes) -> _WatchUpdate:
        """Decode an answer. This may run in another thread, and its caller may be cancelled."""
        result, rows = self._query.decode(base, answer)
        return _WatchUpdate(result, rows, not (base and rows and rows.is_same(base)))

    def _advance(self, call: RemoteCall[_WatchUpdate], rows: ReceivedRows | None) -> None:
        if call.answer is not None:
            self._last_digest = digest_of_answer(call.answer)
            self._last_cluster_id = self._view.cluster_id
            self._rows = rows


class AsyncWatch(RemoteWatch[R], AsyncIterator[R]):
    """A watch in trio or asyncio. Unlike a generator, it can be used again after an error."""

    async def __anext__(self) -> R:
        while True:
            with _suppress_retryable_errors(), self._next_call() as call:
                result, rows, has_changed = await self._run(call)
                self._advance(call, rows)
                if has_changed:
                    return cast("R", result)


class BlockingWatch(RemoteWatch[R], Iterator[R]):
    """A watch in a thread. Unlike a generator, it can be used again after an error."""

    def __next__(self) -> R:
        while True:
            with _suppress_retryable_errors(), self._next_call() as call:
                result, rows, has_changed = self._run(call)
                self._advance(call, rows)
                if has_changed:
                    return cast("R", result)


@contextmanager
def _suppress_retryable_errors() -> Iterator[None]:
    """Suppress the errors after which a watch asks again."""
    try:
        yield
    except ClusterRecovered as error:
        text = "a watch goes on, and its next result may be older than the last one: %(error)s"
        log_event(WARNING, "watch_recovered", text, error=reason_of(error))
    except LockedOut:
        raise
    except Unavailable:
        pass  # this comes only after the whole timeout, and the core has logged the outage


@frozen
class _RemoteSnapshot:
    """A `StoredSnapshot` that a server has opened for the connection of this driver."""

    shared: SharedClientState
    driver: TrioDriver
    index: Index
    size: int

    async def read(self, offset: int, size: int) -> bytes:
        """Return the next part. The server chooses the same size, `CHUNK_BYTES`."""
        try:
            part: bytes = await self.driver.run(self.shared.call("backup_part", self.index, offset))
        except (ProposalError, ClusterRecovered) as error:
            raise Unavailable(
                f"the backup was interrupted, take it again: {reason_of(error)}"
            ) from error
        if len(part) != min(size, self.size - offset):
            raise ProtocolError("the server has sent a part of the wrong size")
        return part

    def close(self) -> None:
        """Do nothing: the server closes it after the last part, or with the connection."""


class _PathRecorder:
    """Finds the path in `lambda app: app.stock` by recording attributes.

    Calling it returns them.
    """

    def __init__(self, path: Path) -> None:
        self.__path = path

    def __getattr__(self, name: str) -> _PathRecorder:
        return _PathRecorder((*self.__path, name))

    def __call__(self) -> Path:
        return self.__path


@asynccontextmanager
async def connect(
    servers: Iterable[str] | Callable[[], Iterable[str]] | None = None,
    state_type: type[S] | None = None,
    *,
    secret: str | None = None,
    secret_file: str | FilePath | None = None,
    tls: BaseTls | None = None,
    timeout: float = TIMEOUT,
    idle_timeout: float = inf,
    prefer: str | None = None,
    pin_cluster: bool = True,
    open_stream: OpenStream | None = None,
    random: Random | None = None,
) -> AsyncIterator[Client[S]]:
    """Connect to a cluster's replicated object (`open_replica`) without becoming a member.

    The connection is opened on the first call. The client discovers other addresses from the
    servers.

    Args:
        servers: the `host:port` of one or more servers, as in their `TcpLinks`. With `tls`, use
            `name=host:port` unless the server's certificate contains the host name. You can also
            pass a function that returns the addresses. It is called before each connection attempt,
            from any of the client's threads, and must not block. If it returns no addresses, calls
            wait as in an outage. Defaults to `QUORUM_SERVERS`, which `quorum serve ... -- COMMAND`
            sets for its command along with the variables for the secret or certificate.
        state_type: the replicated object's class, which lets type checkers verify calls. At run
            time it is needed only if generic classes contain more than plain values, as
            `Dict[str, Job]` does. Without it, calls with such values raise TypeError.
        secret, secret_file: the cluster's secret, or a file containing it. Defaults to
            `QUORUM_SECRET` or `QUORUM_SECRET_FILE`.
        tls: a `Tls`, if the servers use certificate files instead. The certificate must name a
            member, or one of the servers' `Tls.clients`.
        timeout: seconds after which a call raises `Unavailable` or `Indeterminate`.
        idle_timeout: seconds without calls or watches after which the client closes its connection.
            The next call opens a new one. By default the client stays connected.
        prefer: the one of `servers` to use whenever it is healthy, typically the nearest. Defaults
            to the only address, if `servers` lists just one. Otherwise the client moves to the
            leader after a few calls.
        pin_cluster: by default, the client sticks to the first cluster that it reaches and rejects
            servers from any other, because addresses get reused. With `False`, it also follows a
            cluster that was rebuilt from scratch, raising `ClusterRecovered` as after a recovery.
        open_stream: replaces TCP with a custom transport (`quorum.net.CarriesClients`). This trio
            function takes a server's `host:port` and returns a `trio.abc.Stream` or raises
            `OSError`. The transport handles its own encryption; the secret and `tls` are not used.
        random: picks the first server and the retry delays. Pass one to make a simulation
            reproducible.

    Raises:
        ConfigError: there is no address, or an address, the secret or the timeout is invalid.

    """
    require_trio("quorum")
    if not (isinstance(timeout, int | float) and timeout > 0):
        raise ConfigError(f"timeout is {timeout!r}, must be above 0 s; `math.inf` means never")
    if servers is None:
        servers = _servers_from_environment()
        if not (tls or secret or secret_file):
            tls = tls_from_environment()
    servers = servers if callable(servers) else list(address_list(servers))
    if open_stream is None:
        tls = choose_tls(tls, secret, secret_file)
    cluster = KnownCluster(
        servers, is_pinned=pin_cluster, prefer=prefer, passwords=inherited_passwords()
    )
    shared = SharedClientState(
        servers, state_type, tls, timeout, open_stream, cluster, random, idle_timeout, prefer
    )
    async with open_driver(shared.new_core(), shared.open_stream) as shared.driver:
        shared.undoable_calls = UndoableCalls(shared.driver.nursery, timeout)
        shared.undoable_calls.on_unseen_recovery = shared.view.report_recovery_again
        try:
            yield Client(shared)
        finally:
            await shared.undoable_calls.finish()
            shared.driver.close()
            if shared.direct_driver is not None:
                shared.direct_driver.close()


def _servers_from_environment() -> str:
    if not (servers := os.environ.get(SERVERS_VARIABLE)):
        raise ConfigError(
            f"`connect` has no address of a server: give it one, set {SERVERS_VARIABLE}=HOST:PORT, "
            f"or start this program with `quorum serve MODULE:CLASS --data-dir data -- COMMAND`"
        )
    return servers
