"""Providers that send a client's frames over TLS, at a fraction of a real client's CPU time.

Thousands of real clients would leave the servers no room on a small machine. A light provider has
one connection, registers with `Relay.begin`, and renews with `Relay.renew`. If that connection
fails, it dials the next server. Unlike a real client, it never dials several at once, does not poll
for the servers' addresses, and does not register again once it has expired. Its process also limits
the concurrent handshakes, or they would all time out for lack of its own CPU time.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from itertools import cycle
from typing import Any, TypeVar
from uuid import uuid4

import trio

import catalog
import quorum
from catalog._agent.relay import TICK_SECONDS, Relay
from catalog._cluster.config.tls import SecretTls
from catalog._cluster.rpc import codec
from catalog._cluster.rpc.channel import CALL, FAILURE, LENGTH_BYTES, RESULT, Frame, decode
from catalog._cluster.rpc.connections import DIAL_SECONDS_MAX
from catalog._cluster.rpc.handshake import MAGIC, Hello
from catalog._cluster.rpc.offers import AgentCall, call_of
from catalog._registry.kept_instance import Renewal, key_of
from quorumkit import parse_address

T = TypeVar("T")

TIMEOUT_SECONDS = 11.0
"""A real client closes the connection to a silent server after this time at the latest."""
DIALS = trio.Semaphore(32)


class LightProvider:
    """One provider. Its methods raise `catalog.Unavailable` after any failure."""

    def __init__(
        self, service: catalog.Service, servers: list[str], tls: SecretTls, token: str
    ) -> None:
        """It tries the `servers` in this order."""
        self._service, self._servers, self._tls, self._token = service, cycle(servers), tls, token
        self._socket: ssl.SSLSocket | None = None
        self._renewal: AgentCall | None = None
        self._renewal_body = b""

    async def register(self) -> None:
        """Write a new block's claim."""
        holder = catalog.Holder(uuid4().hex)
        call = call_of(Relay.begin, (self._service, "dc1", holder), {}, self._token)
        receipt = await self._call(call, codec.encode_call(call))
        if receipt is None:
            raise catalog.Unavailable("the server has not written the claim")
        owner = quorum.caller_of(holder.id)
        renewal = Renewal(key_of(self._service), owner, receipt.index, catalog.Status.PASSING, "")
        self._renewal = call_of(Relay.renew, ([renewal], [], TICK_SECONDS), {}, self._token)
        self._renewal_body = codec.encode_call(self._renewal)

    async def heartbeat(self) -> None:
        """Renew the claim. If it has expired, the benchmark will find the instance missing."""
        assert self._renewal is not None, "it is registered first"
        await self._call(self._renewal, self._renewal_body)

    async def _call(self, call: AgentCall, body: bytes) -> Any:
        try:
            if self._socket is None:
                async with DIALS:
                    with trio.fail_after(DIAL_SECONDS_MAX):
                        await self._connect()
            with trio.fail_after(TIMEOUT_SECONDS):
                self._send(Frame(CALL, 1, call.offer.name, body))
                while (frame := await self._receive()).kind not in (RESULT, FAILURE):
                    pass
        except (OSError, trio.TooSlowError) as error:
            if self._socket is not None:
                self._socket.close()
            self._socket = None
            raise catalog.Unavailable(str(error)) from error
        if frame.kind == FAILURE:
            raise catalog.Unavailable(frame.body.decode())
        return codec.decode_result(call.offer, frame.body)

    async def _connect(self) -> None:
        with trio.socket.socket() as raw:
            await raw.connect(parse_address(next(self._servers)))
            raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await raw.send(MAGIC)
            plain = socket.socket(fileno=raw.detach())
        plain.setblocking(False)
        context = self._tls.certificates.client_context()
        self._socket = context.wrap_socket(plain, do_handshake_on_connect=False)
        await self._when_readable(self._socket.do_handshake)
        self._send(Hello("", "").to_frame())
        await self._receive()

    def _send(self, frame: Frame) -> None:
        assert self._socket is not None
        self._socket.sendall(frame.to_bytes())  # a small frame always fits into the buffer

    async def _receive(self) -> Frame:
        length = int.from_bytes(await self._receive_exactly(LENGTH_BYTES))
        return decode(await self._receive_exactly(length))

    async def _receive_exactly(self, count: int) -> bytes:
        assert self._socket is not None
        data = b""
        while len(data) < count:
            if not (part := await self._when_readable(self._socket.recv, count - len(data))):
                raise ConnectionError("the server has closed the connection")
            data += part
        return data

    async def _when_readable(self, operation: Callable[..., T], *args: int) -> T:
        assert self._socket is not None
        while True:
            try:
                return operation(*args)
            except ssl.SSLWantReadError:
                await trio.lowlevel.wait_readable(self._socket)
