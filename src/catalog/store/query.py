"""Queries, which read the store, and the requests that carry them to a server's replica.

A `Query` has only the fields that its author declares. A `QueryRequest` also has the options of all
reads: how current the result must be, and whether to wait for a change. `request_for` makes one
from the other. Each result has the same form (`Reply`): the value, an index, and its age.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from functools import partial
from types import new_class
from typing import Any, ClassVar, Final, Generic, Self, TypeVar, get_args, get_origin

import attrs
import trio
from attrs import field, frozen
from attrs.validators import instance_of

from catalog.limits import INTERVAL_SECONDS_MIN, check_index, check_interval, seconds
from catalog.rpc.codec import NULL, Deferred, arrived, dumps
from catalog.rpc.needs import READ, Caller, Need, Needs
from catalog.rpc.request import Blocking, Consistency, Request, T_co, result_type_of
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.content import Store
from catalog.store.immutable import is_immutable
from quorum.objects.large_results import is_large
from quorum.objects.object_graph import LOCAL
from quorum.objects.records import field_hints
from quorumkit.caching import per_type

T = TypeVar("T")

WAIT_SECONDS_MAX: Final = 600.0
"""The longest time for which a request may wait for a change, as in Consul."""


@frozen
class Reply(Generic[T_co]):
    """The result of a read."""

    value: T_co
    index: int
    """Send the read again with `after=index` to wait for a change. It never decreases."""
    age: float = 0.0
    """Seconds since the server's replica was last known to be current; 0: it is current."""
    known_leader: bool = True
    """True if the server knew a leader."""
    cached: bool = False
    """True if the agent answered from its cache."""
    filtered: bool = False
    """True if the caller's token may not read the whole result."""
    partial: bool = False
    """True if the agent could not ask all sources, so that the result may lack values."""
    encoding: Deferred | None = field(default=None, eq=False, repr=False, metadata={LOCAL: True})
    """On a server, the encoding of the value that all readers of an equal query share."""

    def visible_to(self, caller: Caller) -> Reply[T_co]:
        """See `Caller.visible`."""
        value = caller.visible(self.value)
        if value is self.value and not caller.filtered:
            return self
        return evolve_unchecked(self, value=value, filtered=self.filtered or caller.filtered)


class Query(Generic[T_co]):
    """The base class of queries: frozen dataclasses or attrs classes with a `run` method.

    `T_co` is the type of the result. The store notes which rows `run` reads, and so knows when the
    result changes. The fields may have any names; options are arguments of `Registry.read`.
    """

    __slots__ = ()

    def run(self, db: Store) -> T_co:  # noqa: ARG002
        """Return the result. It may depend on nothing but the query's fields and `db`."""
        raise TypeError(f"the query {type(self).__name__} needs a method `run(self, db)`")

    def needs(self, db: Store) -> Iterable[Need]:  # noqa: ARG002
        """Return the permissions that the sender needs; by default, to read the whole feature."""
        return (Need("feature", READ),)


@frozen
class QueryRequest(Blocking, Request[Reply[T_co]], Query[T_co]):
    """A query together with its options. The standard features derive their queries from this."""

    NEEDS: ClassVar[Needs] = lambda query, server: query.needs(server.db)

    consistency: Consistency = field(
        default=Consistency.DEFAULT, kw_only=True, validator=instance_of(Consistency)
    )
    max_stale: float | None = field(default=None, kw_only=True, converter=seconds)
    """The highest age in seconds that a stale read accepts.

    An older replica first catches up, as for `DEFAULT`.
    """
    after: int | None = field(default=None, kw_only=True, validator=check_index)
    """Wait until the index of the result is above this one; `None`: do not wait."""
    wait: float = field(
        default=WAIT_SECONDS_MAX, kw_only=True, converter=seconds, validator=check_interval
    )
    """Wait no longer than this (seconds); then the result is the state as it is."""

    def after_waiting(self, seconds: float) -> Self:
        """See `Request.after_waiting`. When its time is up, the query returns the present state."""
        if seconds < self.wait - INTERVAL_SECONDS_MIN:
            return evolve_unchecked(self, wait=self.wait - seconds)
        return evolve_unchecked(self, after=None)

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        if "run" in vars(cls) or "needs" in vars(cls):
            # The subclass reads other data, so it must not inherit permissions that its base class
            # declared.
            cls.NEEDS = QueryRequest.NEEDS
        if "__orig_bases__" in vars(cls):
            cls.RESULT = result_type_of(cls)
        elif cls.RESULT is None:
            cls.RESULT = Reply[Any]

    @property
    def value_type(self) -> Any:
        """The type of `Reply.value`."""
        return get_args(self.RESULT)[0]

    def without_options(self) -> Self:
        """Return this request with the defaults of all options, to compare it with others."""
        return evolve_unchecked(self, **_DEFAULT_OPTIONS)

    def encode_result(self, result: Reply[Any]) -> bytes:
        """See `Request.encode_result`. The value is encoded once for all who share it."""
        if result.encoding is None or result.encoding.value is not result.value:
            return dumps(result, self.result_type)
        # The other fields differ between readers, so encode them with a null in place of the value.
        # The value comes first in the CBOR map, so the first null is the one to replace.
        frame = dumps(evolve_unchecked(result, value=None), Reply[Any])
        return frame.replace(NULL, result.encoding.encoded(), 1)

    async def own_value(self, reply: Reply[T]) -> T:
        """Return the value of a reply; a copy if it is shared and the reader could change it."""
        if reply.encoding is None or _is_immutable(self.value_type):
            return reply.value
        make = partial(arrived, reply.value, self.value_type, "result", compare=False)
        copy: T = await trio.to_thread.run_sync(make) if is_large(reply.value) else make()
        return copy


_DEFAULT_OPTIONS: Final = {one.name: one.default for one in attrs.fields(QueryRequest)}
_is_immutable: Final = per_type(is_immutable)


@frozen
class UserQueryRequest(QueryRequest[T_co]):
    """The base class of the requests that `request_class` derives from a `Query`."""

    QUERY: ClassVar[type[Query[Any]]]
    NAMES: ClassVar[Mapping[str, str]]
    """The name in the request for each field of the query."""

    def __attrs_post_init__(self) -> None:
        if self.NAMES and attrs.has(self.QUERY):
            attrs.validate(self.as_query())  # type: ignore[arg-type]

    def as_query(self) -> Query[T_co]:
        """Return the query that this request carries."""
        query = object.__new__(self.QUERY)
        for name, in_request in self.NAMES.items():
            object.__setattr__(query, name, getattr(self, in_request))
        return query

    def run(self, db: Store) -> T_co:
        """See `Query.run`."""
        return self.as_query().run(db)

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Query.needs`."""
        return self.as_query().needs(db)


@per_type
def request_class(kind: Any) -> type[QueryRequest[Any]]:
    """Return the class of the requests for a class of queries.

    The class has the name and the fields of the query, plus the options. A field whose name is
    taken by an option, such as `datacenter`, is sent as `field_datacenter`.
    """
    if issubclass(kind, QueryRequest):
        return kind  # type: ignore[no-any-return]
    defaults = _defaults_of(kind)
    hints = field_hints(kind) if defaults else {}
    names = {
        name: f"field_{name}" if hasattr(UserQueryRequest, name) else name for name in defaults
    }
    body = {
        names[name]: field(default=default, alias=names[name], kw_only=True)
        for name, default in defaults.items()
    }
    body["__annotations__"] = {names[name]: hints.get(name, Any) for name in names}
    body |= {"__module__": kind.__module__, "QUERY": kind, "NAMES": names}
    generic: Any = UserQueryRequest
    base = generic[_value_type_of(kind)]
    return frozen(new_class(kind.__name__, (base,), exec_body=lambda space: space.update(body)))


def _defaults_of(kind: Any) -> dict[str, Any]:
    """Return the default of each field of a query, in the form that attrs takes."""
    if not dataclasses.is_dataclass(kind):
        return {one.name: one.default for one in attrs.fields(kind)} if attrs.has(kind) else {}
    defaults: dict[str, Any] = {}
    for one in dataclasses.fields(kind):
        defaults[one.name] = attrs.NOTHING
        if one.default is not dataclasses.MISSING:
            defaults[one.name] = one.default
        elif one.default_factory is not dataclasses.MISSING:
            defaults[one.name] = attrs.Factory(one.default_factory)
    return defaults


def _value_type_of(kind: Any) -> Any:
    """Return X for a subclass of `Query[X]`, also through a generic class between them."""
    for base in vars(kind).get("__orig_bases__", kind.__bases__):
        origin = get_origin(base) or base
        if origin is Query:
            return (get_args(base) or (Any,))[0]
        if issubclass(origin, Query):
            inherited = _value_type_of(origin)
            reply: Any = Reply
            return get_args(reply[inherited][get_args(base)])[0] if get_args(base) else inherited
    return Any


def request_for(query: Query[T], **options: Any) -> QueryRequest[T]:
    """Return the request for a query; `options` are fields of `QueryRequest`, such as `after`.

    `Registry.ask` answers it with a `Reply`, which also has the index and the age of the result.
    """
    if isinstance(query, QueryRequest):
        return attrs.evolve(query, **options) if options else query
    if not isinstance(query, Query):
        raise TypeError(
            f"expected an object of a subclass of catalog.Query, not {query!r:.200}; send a "
            f"command with `do`"
        )
    kind: Any = request_class(type(query))
    fields = {in_request: getattr(query, name) for name, in_request in kind.NAMES.items()}
    request: QueryRequest[T] = kind(**fields, **options)
    return request


def as_request(asked: Request[T]) -> Request[T]:
    """Return the argument of `Registry.ask` as a request, because it may also be a `Query`."""
    return asked if isinstance(asked, Request) else request_for(asked)
