"""Declarations of requests.

A request is an immutable value. Its class declares everything that the rest of the package needs to
know about it: the fields, the type of the result, who answers it, and who may send it. One
declaration is enough:

    @request(Answerer.LEADER, repeatable=False, needs=need("operator", WRITE))
    @frozen
    class RemovePeer(Request[int]):
        \"\"\"Remove a server from the Raft configuration; the result is the new one's index.\"\"\"

        name: str = field(validator=check_name)

The method that answers the request is marked with `@answers(RemovePeer)`. The name of the class is
also its name on the wire; each node builds its table of requests from its features.
"""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from types import NoneType
from typing import (
    Any,
    ClassVar,
    Final,
    Generic,
    Protocol,
    Self,
    TypeAlias,
    TypeVar,
    get_args,
    get_origin,
)

from attrs import field, frozen

from catalog.errors import PermissionDenied
from catalog.limits import check_optional_name
from catalog.rpc.codec import dumps
from catalog.rpc.needs import UNRESTRICTED, WRITE_FEATURE, Caller, Need, Needs
from quorum.objects.object_graph import LOCAL

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
C = TypeVar("C", bound="type[Request[Any]]")
S = TypeVar("S")
R = TypeVar("R")


class Answerer(enum.Enum):
    """The agents that can answer a request."""

    AGENT = "agent"
    """Only the agent that receives the request: it concerns this agent's own node or process."""
    SERVER = "server"
    """Any server, from its replica of the catalog."""
    LEADER = "leader"
    """The Raft leader; the other servers forward the request to it."""
    WAN = "wan"
    """A server that is a member of the WAN gossip pool."""


class Consistency(enum.Enum):
    """The consistency mode of a read."""

    DEFAULT = "default"
    """Linearizable: the result contains every write that was acknowledged before the request was
    sent. This is also what Consul calls `consistent`."""
    STALE = "stale"
    """Any server answers at once; its replica may be behind, and the result says by how much."""


@frozen
class Request(Generic[T_co]):
    """A request to an agent; `T_co` is the type of the result."""

    RESULT: ClassVar[Any] = None
    """The type of the result, for decoding."""
    ANSWERER: ClassVar[Answerer] = Answerer.SERVER
    ANY_DATACENTER: ClassVar[bool] = True
    """True if the request can be forwarded to another data centre."""
    REPEATABLE: ClassVar[bool] = True
    """True if the request can be sent again after a connection was lost: doing it twice has the
    same effect as doing it once."""
    ENDS_IN_TIME: ClassVar[bool] = False
    """True if the server's handler waits only for Raft, which has a timeout of its own."""
    FROM_SERVERS: ClassVar[bool] = False
    """True if, with TLS, the sender needs the certificate of a server."""

    NEEDS: ClassVar[Needs] = WRITE_FEATURE
    """The permissions that the sender's token needs; see `catalog.rpc.needs`."""

    datacenter: str = field(default="", kw_only=True, validator=check_optional_name)
    """The data centre that answers the request; empty: that of the agent that receives it."""

    acl_token: str = field(default="", kw_only=True, repr=False, validator=check_optional_name)
    """The secret of the sender's token; empty: the anonymous token. An empty token is not
    encoded, so that older agents can read the request."""

    forwarded_for: str = field(default="", kw_only=True, repr=False, validator=check_optional_name)
    """For the audit log: each agent that has one appends its caller's address, after a space."""

    caller: Caller = field(
        default=UNRESTRICTED, init=False, eq=False, repr=False, metadata={LOCAL: True}
    )
    """The permissions of the sender, for handlers that filter before they count or cut a result.
    It is never encoded: access control sets it where the request is executed."""

    @property
    def wait_seconds(self) -> float:
        """Seconds for which the request may wait for a change before it is answered."""
        return 0.0

    def after_waiting(self, seconds: float) -> Self:  # noqa: ARG002 - queries use it
        """Return the request for another server, when it has waited so long for a change."""
        return self

    @property
    def result_type(self) -> Any:
        """The type of this request's result, or its `Format`."""
        return self.RESULT

    def encode_result(self, result: Any) -> bytes:
        """Return a result of this request as bytes."""
        return dumps(result, self.result_type)

    def parts(self, node: Any) -> Sequence[tuple[object, Sequence[Need]]]:
        """Return the parts about which access control decides, each with its permissions."""
        return ((self, tuple(type(self).NEEDS(self, node))),)

    async def answer_denied(
        self,
        denials: Sequence[PermissionDenied | None],
        handler: Handler,  # noqa: ARG002
    ) -> T_co:
        """Raise the first denial of the `parts`. A subclass may carry out the permitted ones."""
        raise next(one for one in denials if one is not None)


class Blocking:
    """Adds `wait_seconds` to a request with the fields `after` and `wait` (a blocking query)."""

    __slots__ = ()
    after: int | None
    wait: float

    @property
    def wait_seconds(self) -> float:
        """See `Request.wait_seconds`."""
        return 0.0 if self.after is None else self.wait


Push: TypeAlias = Callable[[Any], Awaitable[None]]
"""Takes a partial result, which is `Packed` if another agent has sent it. If the call is
cancelled, the result was not taken."""

PUSHES_MAX: Final = 256
"""The partial results of one request. This limits what can wait for a slow caller."""


class Streaming:
    """Marks a request whose handler may send partial results before it returns the last one.

    They have the type of the result, and arrive in order. The field `push` is not encoded: each
    agent on the way replaces it by a function that writes to its caller's connection.
    """

    __slots__ = ()
    push: Push | None


class Ask(Protocol):
    """A function that sends a request to an agent that can answer it."""

    async def __call__(self, request: Request[T], /) -> T:
        """Return the result."""


CALLER_ADDRESS: Final[ContextVar[str]] = ContextVar("CALLER_ADDRESS", default="")
"""The address from which the present task was asked; empty: the agent itself. Interfaces set it for
each connection."""


def request(
    answerer: Answerer = Answerer.SERVER,
    *,
    needs: Needs = WRITE_FEATURE,
    any_datacenter: bool | None = None,
    repeatable: bool = True,
    from_servers: bool = False,
) -> Callable[[C], C]:
    """Declare a class as a request.

    Args:
        answerer: the agents that can answer it.
        needs: see `Request.NEEDS`. By default, write access to the feature that declares it.
        any_datacenter: see `Request.ANY_DATACENTER`; by default true unless only the receiving
            agent can answer.
        repeatable: see `Request.REPEATABLE`.
        from_servers: see `Request.FROM_SERVERS`.

    """

    def declare(cls: C) -> C:
        cls.RESULT = result_type_of(cls)
        cls.ANSWERER = answerer
        cls.NEEDS = needs
        cls.ANY_DATACENTER = (
            answerer is not Answerer.AGENT if any_datacenter is None else any_datacenter
        )
        cls.REPEATABLE = repeatable
        cls.FROM_SERVERS = from_servers
        return cls

    return declare


def result_type_of(cls: type) -> Any:
    """Return X for a subclass of `Request[X]`, also through a generic class between them."""
    for base in getattr(cls, "__orig_bases__", ()):
        origin = get_origin(base)
        if isinstance(origin, type) and issubclass(origin, Request):
            (argument,) = get_args(base)
            if origin is not Request:
                return result_type_of(origin)[argument]
            return None if argument is NoneType else argument
    raise TypeError(f"{cls.__name__} must derive from Request[...]")


Handler: TypeAlias = Callable[[Any], Awaitable[Any]]
"""Answers requests of one type."""
Handlers: TypeAlias = Mapping[type[Request[Any]], Handler]
"""The `Handler` for each type of request."""


def answers(
    *kinds: type[Request[T]],
) -> Callable[[Callable[[S, R], Awaitable[T]]], Callable[[S, R], Awaitable[T]]]:
    """Mark the method that answers requests of these types; `handlers_of` finds it."""

    def mark(method: Callable[[S, R], Awaitable[T]]) -> Callable[[S, R], Awaitable[T]]:
        method.__dict__["answers"] = kinds
        return method

    return mark


def handlers_of(*components: object) -> Handlers:
    """Return the methods of these objects that are marked with `answers`, by request type.

    `None` stands for a component that this agent does not have.
    """
    return {
        kind: getattr(component, name)
        for component in components
        for kind, name in answered_by(type(component)).items()
    }


def answered_by(component: type) -> Mapping[type[Request[Any]], str]:
    """Return the names of a class's methods that are marked with `answers`, by request type."""
    return {
        kind: name
        for cls in reversed(component.__mro__)
        for name, method in vars(cls).items()
        for kind in getattr(method, "answers", ())
    }
