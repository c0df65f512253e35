"""The server side of the client protocol, which executes client requests.

Each request is one attempt. The client retries, and its session makes that safe (thesis 6.3).
Each has a task, except for watches (`polls`). `service_health` decides when clients must leave.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property, partial
from typing import Any, Final

import cbor2
import trio
from attrs import Factory, define

from quorum._calls import protocol
from quorum._machine.session_requests import (
    HEADER_BYTES,
    Request,
    new_session_id,
    open_request,
    parse,
)
from quorum._machine.state_machine import Failed, Results, WithoutResult, error_of
from quorum._objects.as_json import select, to_json
from quorum._objects.batch_format import (
    BATCH_CALLS_MAX,
    CALL_OVERHEAD_BYTES,
    OMITTED_CALL,
    join_calls,
)
from quorum._objects.commands import CommandMethod
from quorum._objects.guarded import check_operator, split_credential
from quorum._objects.large_results import digest_of_answer
from quorum._objects.replicated_object import Replicated, Write
from quorum._objects.rows import Patch, Rows
from quorum._replica.queries import Query, QueryRunner, find_query
from quorum._replica.releases import encode_call, encode_nowait
from quorum._replica.service.administration import Administration
from quorum._replica.service.answers import Answers
from quorum._replica.service.gate import CLIENT_HOST, Authorizer
from quorum._replica.service.polls import TASK_BYTES, Polls, SizedRequest
from quorum._replica.service.sent_rows import SentRows
from quorum._replica.service.service_health import ServiceHealth
from quorum._replica.service.time_slices import SLICE_SECONDS, TimeSlices
from quorum._replica.service.work_reports import WorkReports
from quorum._replica.watches import Watches
from quorum._server.server import Server, call_meters, loop_of, refuse_if_diverged
from quorum.errors import (
    CommandFailed,
    ConfigError,
    Denied,
    MachineTooOld,
    NotUpgraded,
    Overloaded,
    ProtocolError,
)
from quorum.net import _client_port as client_port
from quorum.net._connection import Connection
from quorum.net._link import CarriesClients, Link
from quorum.net._tcp import TcpLinks
from quorumkit._bridge.callers import Facade
from quorumkit._error_codes import ErrorCode, with_code
from quorumkit._errors import first_error
from quorumkit._net.strict_cbor import load_strict, load_values
from quorumkit._net.versions import Versions
from quorumkit._tasks.nursery import background_tasks

REQUEST_BYTES_MAX: Final = 128 << 20
"""Memory for all clients' requests and unsent replies. Further requests fail with `Overloaded`."""


def accept_clients(
    server: Server | Facade[Any, Server], links: Link, machine: Replicated[Any] | None = None
) -> None:
    """Let `quorum.connect` and `quorum members` reach a server from `open_server`.

    The server may also come from `quorum.aio` or `quorum.blocking`, which export this function too.
    `open_replica` calls it automatically. Without `machine`, clients can only manage the
    membership. `links` must be `TcpLinks` or implement `quorum.net.CarriesClients`; other links
    accept no clients.
    """
    inner = server if isinstance(server, Server) else server.inner
    watches = None if machine is None else Watches(QueryRunner(inner, machine))
    Service(inner, links, watches).accept_clients()


@define
class _ReadBatch:
    """The state shared by the queries of one read request."""

    connection: Connection
    is_stale: bool
    is_retry: bool
    overtaken: dict[bytes, tuple[bytes, float]] = Factory(dict)
    """The last call that a write overtook during encoding, with its answer and its state's time.

    The answer is too old for later requests, but new enough for equal calls in this one.
    """


class Service:
    """Serves all clients of one server."""

    def __init__(self, server: Server, links: Link, watches: Watches | None) -> None:
        self._server = server
        self._links = links
        self._object_watches = watches
        """None if the server has no replicated object."""
        self._authorizer = Authorizer(server, watches.runner.machine if watches else None)
        runner = watches.runner if watches else None
        self._health = ServiceHealth(server, links, runner, self._authorizer)
        self._administration = Administration(server, self._authorizer)
        self._request_bytes = 0
        self._sent_rows = SentRows()
        self._time_slices = TimeSlices()
        self._reports = WorkReports(loop_of(server).host.busy_seconds)
        self._polls = Polls(
            lambda: self._watches,
            self._decode_query,
            self._health.read_barrier,
            self._sent_rows,
            self._reports,
        )

    def accept_clients(self) -> client_port.ClientPort:
        """Accept clients on the links, if they support that. Return the port that serves them."""
        links = self._links
        if isinstance(links, TcpLinks):
            port = links.clients
        else:
            port = client_port.ClientPort(self._server.name, None)
        port.serve = self.serve
        if isinstance(links, CarriesClients):
            links.accept_clients(port.serve_stream)
        return port

    async def serve(self, connection: Connection, refusal: str) -> None:
        """See `quorum.net._client_port.Serve`."""
        self._health.client_count += 1
        CLIENT_HOST.set(connection.peer_host)
        try:
            async with background_tasks() as nursery:
                if refusal:
                    await self._refuse(connection, ConfigError(refusal))
                nursery.start_soon(self._receive, connection, nursery, trio.lowlevel.ParkingLot())
                await self._health.monitor(self._polls, nursery)
        finally:
            self._health.client_count -= 1
            self._polls.disconnect(connection)
            self._reports.disconnect(connection)
            self._administration.end_backup(connection)

    async def _receive(
        self, connection: Connection, nursery: trio.Nursery, idle_tasks: trio.lowlevel.ParkingLot
    ) -> None:
        """Receive a request, hand the receiving over to a spare task, and answer the request.

        So the answer begins without a task switch. Afterwards this task becomes the spare one, so a
        client that makes one call at a time needs no new tasks.
        """
        while bodies := await connection.receive():
            requests = self._pass_on_watches(connection, nursery, bodies)
            bodies.clear()
            if not requests:
                continue
            for request in requests[1:]:
                nursery.start_soon(self._answer, connection, *request)
            if not idle_tasks.unpark():
                nursery.start_soon(self._receive, connection, nursery, idle_tasks)
            await self._answer(connection, *requests[0])
            requests.clear()  # free the requests, which may be large, before this task sleeps
            if idle_tasks:
                return
            await idle_tasks.park()
        nursery.cancel_scope.cancel()

    def _pass_on_watches(
        self, connection: Connection, nursery: trio.Nursery, bodies: list[bytes]
    ) -> list[SizedRequest]:
        """Decode the requests of one read, and return those that need a task."""
        watches: list[SizedRequest] = []
        others: list[SizedRequest] = []
        for body in bodies:
            fields = protocol.unpack(body)
            (watches if fields[1:2] == ["watch"] else others).append((fields, len(body)))
        if watches:
            self._polls.receive(connection, nursery, watches)
        return others

    async def _refuse(self, connection: Connection, error: Exception) -> None:
        connection.send((protocol.pack_error(0, error),))
        with trio.move_on_after(1):  # time for the client to read the reason
            while await connection.receive():
                pass
        raise error

    async def _answer(self, connection: Connection, fields: list[Any], size: int) -> None:
        number, *request = fields
        self._request_bytes += size + TASK_BYTES
        try:
            self._check_memory()
            reply = protocol.pack(number, None, await self._perform(request, connection, number))
        except Exception as error:  # no request may stop the server
            if isinstance(error, ProtocolError) and not isinstance(error, NotUpgraded):
                raise
            reply = protocol.pack_error(number, error)
        finally:
            self._request_bytes -= size + TASK_BYTES
        await self._send(connection, reply)

    def _check_memory(self) -> None:
        if self._request_bytes > REQUEST_BYTES_MAX:
            raise Overloaded("too many requests of clients are pending")

    async def _send(self, connection: Connection, reply: bytes) -> None:
        self._request_bytes += len(reply) + TASK_BYTES
        try:
            if self._request_bytes > 2 * REQUEST_BYTES_MAX:
                raise ProtocolError("too many replies wait until clients read them")
            await connection.wait_for_capacity(len(reply))
        finally:
            self._request_bytes -= len(reply) + TASK_BYTES
        self._reports.send(connection, reply)

    async def _perform(self, request: list[Any], connection: Connection, number: int) -> Any:
        server = self._server
        if _is_batch(request):
            kind, header, calls = request
            meter = call_meters(server)["do" if kind == "propose" else "read"]
            send = partial(self._send, connection)
            answers = Answers(number, send, meter)
            try:
                if kind == "propose":
                    await self._write(header, calls, answers)
                else:
                    await self._read(header, calls, answers, connection, is_stale=kind == "look")
            except Exception as error:
                answers.count_failure(calls, error)
                raise
            return answers.unsent
        match request:
            case ["hello", int(oldest), int(newest), *refused]:
                protocol.negotiate_version(
                    client=Versions(oldest, newest), server=protocol.VERSIONS
                )
                self._count_refusals(refused)
                if connection in self._administration.awaiting_snapshot:
                    return self._health.hello_reply_during_backup()
                return self._health.hello_reply()
            case ["open_session", *authorization]:
                await self._authorizer.check_session(
                    self._decode_command(authorization[0]) if authorization else None
                )
                return await server.propose(open_request(new_session_id()))
            case ["propose", bytes(envelope)] if parse(envelope)[0] is Request.CLOSE:
                await self._authorizer.check_session(None)
                return await server.propose(envelope)
            case ["cancel", int(watch)]:
                self._polls.cancel(connection, watch)
                return None
            case ["status"]:
                await server.read_barrier()
                return server.leader, server.term, self._health.encode_members()
            case ["backup" | "upgrade", *_]:
                await self._health.read_barrier()
                return await self._administration.perform(request, connection)
            case _:
                return await self._administration.perform(request, connection)

    def _count_refusals(self, counts: list[Any]) -> None:
        """Add the calls that a client has refused to the metrics, since no server sees them."""
        for call, count in zip(("do", "read"), counts, strict=False):
            if type(count) is int and 0 < count < 1 << 32:
                errors = call_meters(self._server)[call].errors
                errors["Overloaded"] = errors.get("Overloaded", 0) + count

    @cached_property
    def _watches(self) -> Watches:
        if self._object_watches is None:
            raise TypeError("this server has no replicated object")
        return self._object_watches

    @cached_property
    def _machine(self) -> Replicated[Any]:
        return self._watches.runner.machine

    async def _write(self, header: bytes, calls: list[bytes], answers: Answers) -> None:
        """Propose a batch of commands as one entry."""
        if len(header) != HEADER_BYTES or parse(header)[0] is not Request.COMMAND:
            raise ProtocolError("it sent calls without the header of a command")
        writes = list(map(self._command_or_error, calls))
        authorized = await self._authorizer.authorize_writes(writes)
        refusals = [outcome for outcome in authorized if isinstance(outcome, Exception)]
        if len(refusals) == len(calls):  # then nothing is logged
            for position, refusal in enumerate(refusals):
                await answers.add(position, refusal)
            return
        try:
            result = await self._server.propose(header + await self._encode(authorized))
        except CommandFailed as error:  # a single call fails in this way
            await self._authorizer.hide_traceback(error, writes[0])
            raise
        for position, outcome in enumerate(result if type(result) is Results else [result]):
            answer = error_of(outcome) if isinstance(outcome, (Failed, WithoutResult)) else outcome
            if isinstance(answer, CommandFailed):
                await self._authorizer.hide_traceback(answer, writes[position])
            elif type(answer) is bytes and isinstance(write := writes[position], Write):
                answer = _result_for_client(answer, write.command, calls[position])
            await answers.add(position, answer)

    async def _encode(self, writes: list[Write | Exception]) -> bytes:
        """Encode a client's calls for the log.

        A call that would delay or fail the rest of its batch is replaced by `OMITTED_CALL`. The
        client then sends that call again in a batch of its own.
        """
        machine = self._machine
        if len(writes) == 1 and isinstance(writes[0], Write):
            return await encode_call(machine, self._server.read_barrier, writes[0])
        bytes_left = machine.call_bytes_max - len(writes) * CALL_OVERHEAD_BYTES
        encoded = [OMITTED_CALL] * len(writes)
        for position, write in enumerate(writes):
            try:
                data = encode_nowait(machine, write) if isinstance(write, Write) else None
            except (TypeError, ValueError):
                continue
            if data and len(data) <= bytes_left:
                encoded[position] = data
                bytes_left -= len(data)
        return join_calls(encoded)

    def _command_or_error(self, call: bytes) -> Write | Exception:
        try:
            return self._decode_command(call)
        except TypeError as error:
            return error

    def _decode_command(self, call: bytes) -> Write:
        """Decode a client's command. Logging an unknown command would stop all servers."""
        token, name, plain, schema, is_untyped = _decode_call(call)
        path, command = self._machine.commands.find_by_name(name)
        if is_untyped:
            command.check_untyped_client()
        try:
            arguments = command.client_arguments(plain, schema)
        except Exception as error:
            raise _bad_arguments_error(TypeError, name, error) from error
        return Write(path, command, (), arguments, self._authorizer.caller_of(token))

    async def _read(
        self,
        retry_mark: bytes,
        calls: list[bytes],
        answers: Answers,
        connection: Connection,
        *,
        is_stale: bool,
    ) -> None:
        """Answer a batch of queries after one read barrier; concurrently if `in_thread`."""
        is_retry = retry_mark.startswith(protocol.RETRY_MARK)
        batch = _ReadBatch(connection, is_stale, is_retry=is_retry)

        async def answer(position: int, call: bytes) -> None:
            result: bytes | Exception | None
            try:
                result = await self._answer_in_batch(call, batch)
            except (CommandFailed, Denied, TypeError, ValueError) as error:
                result = error
            except Exception:
                if len(calls) == 1:
                    raise
                result = protocol.RESEND_ALONE
            await answers.add(position, result)

        async def answer_and_flush(position: int, call: bytes) -> None:
            self._request_bytes += TASK_BYTES
            try:
                await answer(position, call)
                await answers.flush()
            finally:
                self._request_bytes -= TASK_BYTES

        if not is_stale:
            await self._health.read_barrier()
        queries = [(position, call) for position, call in enumerate(calls) if call != OMITTED_CALL]
        if self._machine.in_thread and len(calls) > 1:
            try:
                async with trio.open_nursery() as nursery:
                    for query in queries:
                        nursery.start_soon(answer_and_flush, *query)
            except ExceptionGroup as errors:  # `except*` would wrap it again before Python 3.11.4
                raise first_error(errors) from None
            return
        await self._time_slices.wait()
        started_at = answers.clock()
        for query in queries:
            if answers.clock() - started_at > SLICE_SECONDS:
                await answers.flush()
                await self._time_slices.wait(keeps_place=True)
                started_at = answers.clock()
            await answer(*query)

    async def _answer_read(self, call: bytes, batch: _ReadBatch) -> bytes:
        """Return the answer to a query; a patch, if the client's base is known."""
        call, client_digest, location = _split_base(call)
        query = self._decode_query(call, location)
        read = (batch.connection, call)
        query.is_retry = batch.is_retry
        refuse_if_diverged(self._server)
        self._check_memory()  # again, as one barrier can wake many readers at once
        result: Rows | bytes = await self._watches.runner.answer(query)
        if not isinstance(result, Rows):
            return (
                protocol.UNCHANGED
                if client_digest and digest_of_answer(result) == client_digest
                else result
            )
        base = self._sent_rows.find_read(read, client_digest)
        if base is not None and result.is_same(base):
            return protocol.UNCHANGED
        patch = await self._watches.runner.patch(query, result, base)
        if not isinstance(patch, Patch):
            return patch
        answer = patch.to_bytes(client_digest)
        self._sent_rows.keep_read(read, digest := digest_of_answer(answer), result, client_digest)
        return protocol.UNCHANGED if digest == client_digest else answer

    async def _answer_in_batch(self, call: bytes, batch: _ReadBatch) -> bytes:
        """Return the answer to one query of a batch, preceded by its age if the read is stale."""
        current_at = self._watches.runner.current_at
        if call in batch.overtaken:
            answer, current_at = batch.overtaken[call]
        else:
            index = self._server.applied_index
            answer = await self._answer_read(call, batch)
            if self._server.applied_index > index:
                batch.overtaken = {call: (answer, current_at)}
        if batch.is_stale:
            return protocol.AGE.pack(trio.current_time() - current_at) + answer
        return answer

    def _decode_query(self, call: bytes, location: str = "") -> Query:
        """Decode a client's query. If the client sent the rows' `location`, it returns `Rows`."""
        token, name, plain, schema, is_untyped = _decode_call(call)
        caller = self._authorizer.caller_of(token)
        host = CLIENT_HOST.get()
        if name == protocol.SHOW:
            return Query((), _show, (caller, host, plain.get("field")), {}, to_json)
        path, query = find_query(self._machine, name)
        if is_untyped:
            query.check_untyped_client()
        try:
            arguments = query.client_arguments(plain, schema)
        except Exception as error:
            raise _bad_arguments_error(MachineTooOld, name, error) from error
        is_older = query.needs_former_names(schema)
        encode = query.encode_with_former_names if is_older else query.encode_query_answer
        keys = (call, load_values(call)[1]) if token else (call,)  # also without the token
        rows = query.row_location if location and location == str(query.row_location) else None
        return Query(path, query.method, (), arguments, encode, caller, host, keys, rows)


def _show(state: object, caller: str, host: str, field: str) -> Any:
    check_operator(state, caller, host)
    return select(state, field)


def _result_for_client(result: bytes, command: CommandMethod, call: bytes) -> bytes:
    """Return the result of a command in a form that the client of this call can read."""
    if not command.has_renamed_fields:
        return result
    *_, schema, _ = _decode_call(call)
    return command.with_former_names(result) if command.needs_former_names(schema) else result


def _is_batch(request: list[Any]) -> bool:
    """Return whether a request is `["propose", "read" or "look", a header, the calls]`."""
    if tuple(map(type, request)) != (str, bytes, list):  # a `match` takes ten times as long
        return False
    kind, _, calls = request
    is_valid = len(calls) <= BATCH_CALLS_MAX and set(map(type, calls)) == {bytes}
    return is_valid and kind in ("propose", "read", "look")


def _split_base(data: bytes) -> tuple[bytes, bytes, str]:
    """Return the call of a read, the digest of its last answer, and the location of its rows."""
    if not data.startswith(protocol.WITH_BASE):
        return data, b"", ""
    with suppress(cbor2.CBORDecodeError):
        match load_strict(data.removeprefix(protocol.WITH_BASE)):
            case [bytes(call), bytes(client_digest), str(location)]:
                return call, client_digest, location
    raise TypeError("a read with a base consists of a call, a digest and a place")


def _decode_call(data: bytes) -> tuple[str, str, dict[str, Any], bytes | None, bool]:
    """Return a call's token, name, arguments and their schema, and whether it lacks types."""
    try:
        token, call = split_credential(data, load_values)
    except Exception as error:
        raise _bad_arguments_error(TypeError, "the call", error) from error
    if type(call) is list and tuple(map(type, call)) == (str, dict, bytes):  # as in `_is_batch`
        return token, call[0], call[1], call[2], False
    match call:
        case [str(name), dict(arguments)]:
            return token, name, arguments, None, False
        case [str(name), dict(arguments), bytes(schema), True]:
            return token, name, arguments, schema, True
        case _:
            raise TypeError("a call consists of a name and arguments")


def _bad_arguments_error(kind: type[Exception], name: str, error: Exception) -> Exception:
    text = (
        f"the server cannot read the arguments of {name}, {error!r:.200}: use the same class as "
        f"the servers, and new values only after the upgrade"
    )
    return with_code(kind(text), ErrorCode.BAD_ARGUMENTS)
