"""The public side of queries: a `Poll` for the sender, and a `IncomingQuery` for each receiver."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Self

import trio
from attrs import frozen

from rumor._core.events import QueryRequested
from rumor._core.messages import Name, Peer, Query
from rumor._errors import ProtocolError, TooLarge
from rumor.wire._encoding import encoded_fields
from rumor.wire._fields import NATURAL_MAX, check_answer, gossip_item

TIMEOUT_MAX = 3_600.0
"""Limit for the timeout of a query, in seconds."""


@frozen
class Response:
    """One member's answer to a query."""

    source: Name
    payload: bytes


class Poll:
    """An async iterator over the answers to a query, in order of arrival.

    Iteration stops when the query times out. Each member appears at most once, and not at all if it
    did not answer or its answer was lost.
    """

    def __init__(self) -> None:
        self.acknowledged: dict[Name, None] = {}
        """The members that have acknowledged the query so far, if `acks` was set."""
        self.is_rejected: bool = False
        """True if the query was not sent because a limit was reached."""
        self._answers: deque[Response] = deque()  # the core limits them to `answers_max`
        self._closed = False
        self._changed = trio.Event()

    def put_nowait(self, source: Name, payload: bytes | None) -> None:
        """Add an answer, or an acknowledgement if `payload` is ``None``."""
        if payload is None:
            self.acknowledged[source] = None
        else:
            self._answers.append(Response(source, payload))
            self._changed.set()

    def reject(self) -> None:
        """Note that the query was not sent."""
        self.is_rejected = True
        self.close()

    def close(self) -> None:
        """Stop iterating once the buffered answers have been read."""
        self._closed = True
        self._changed.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Response:
        """Wait for the next answer."""
        await trio.lowlevel.checkpoint()
        while not self._answers:
            if self._closed:
                raise StopAsyncIteration
            self._changed = trio.Event()
            await self._changed.wait()
        return self._answers.popleft()


class IncomingQuery:
    """A query that this member may answer: ``await query.answer(...)``."""

    def __init__(self, query: Query, reply: Callable[[Query, bytes], None]) -> None:
        self._query = query
        self._reply = reply

    def __repr__(self) -> str:
        return f"<IncomingQuery {self.name!r} of {self.origin!r}>"

    @property
    def origin(self) -> Name:
        """The member that sent the query."""
        return self._query.origin

    @property
    def name(self) -> str:
        """The name of the query."""
        return self._query.name

    @property
    def payload(self) -> bytes:
        """The query's payload."""
        return self._query.payload

    async def answer(self, payload: bytes = b"") -> None:
        """Answer the query. Only the first answer counts, and only until the query times out.

        Raises :class:`~rumor.TooLarge` if the payload exceeds 768 bytes, and
        :class:`~rumor.AgentClosed` if the agent was closed.
        """
        try:
            self._reply(self._query, check_answer(payload))
        except ProtocolError as error:
            raise TooLarge(f"{error}: shorten the answer") from error
        await trio.lowlevel.checkpoint()


def query_requested(
    tag: int,
    me: Peer,
    name: str,
    payload: bytes,
    *,
    names: Iterable[Name] = (),
    tags: Mapping[str, str] = MappingProxyType({}),
    acks: bool = False,
    relays: int = 0,
    timeout: float | None = None,
) -> QueryRequested:
    """Validate a user's query, and return its event."""
    if isinstance(names, str):
        raise TypeError(f"names={names!r} must be a list of names")
    event = QueryRequested(
        tag=tag,
        name=name,
        payload=payload,
        names=tuple(names),
        tags=tuple(sorted(tags.items())),
        acks=acks,
        relays=relays,
        timeout=timeout,
    )
    whole = Query(
        *(0, me.name, NATURAL_MAX, 0, name, payload, me.address, 0, acks, relays),
        event.names,
        event.tags,
    )
    if timeout is not None and not 0 < timeout <= TIMEOUT_MAX:
        raise ValueError(f"timeout={timeout} is not within 0 to {TIMEOUT_MAX} s")
    try:
        gossip_item(encoded_fields(whole))
    except ProtocolError as error:
        raise TooLarge(str(error)) from error
    return event
