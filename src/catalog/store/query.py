"""Queries: the requests that read the store. Servers answer them from their replicas.

Each query has the same options: how current the result must be, and whether to wait for a
change. Each result has the same form (`Reply`): the value, the index to wait after, and its age.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, ClassVar, Final, Generic

from attrs import field, frozen
from attrs.validators import instance_of

from catalog.limits import check_index, check_interval, seconds
from catalog.rpc.needs import READ, Caller, Need, Needs
from catalog.rpc.request import Blocking, Consistency, Request, T_co, result_type_of
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.content import Store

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

    def visible_to(self, caller: Caller) -> Reply[T_co]:
        """See `Caller.visible`."""
        value = caller.visible(self.value)
        if value is self.value and not caller.filtered:
            return self
        return evolve_unchecked(self, value=value, filtered=self.filtered or caller.filtered)


@frozen
class Query(Blocking, Request[Reply[T_co]]):
    """The base class of queries: frozen attrs classes with a `run` method.

    `T_co` is the type of the result. The store notes which rows `run` reads. So it knows the index
    of the result, and for which changes a reader with `after` must wait.
    """

    NEEDS: ClassVar[Needs] = lambda query, server: query.needs(server.db)

    consistency: Consistency = field(
        default=Consistency.DEFAULT, kw_only=True, validator=instance_of(Consistency)
    )
    max_stale: float | None = field(default=None, kw_only=True, converter=seconds)
    """The longest age (seconds) of a stale result; an older replica answers as for `DEFAULT`."""
    after: int | None = field(default=None, kw_only=True, validator=check_index)
    """Wait until the index of the result is above this one; `None`: do not wait."""
    wait: float = field(
        default=WAIT_SECONDS_MAX, kw_only=True, converter=seconds, validator=check_interval
    )
    """Wait no longer than this (seconds); then the result is the state as it is."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        if "run" in vars(cls) or "needs" in vars(cls):
            cls.NEEDS = Query.NEEDS  # it reads something else than a base class that needs less
        if "__orig_bases__" in vars(cls):
            cls.RESULT = result_type_of(cls)
        elif cls.RESULT is None:
            cls.RESULT = Reply[Any]

    def run(self, db: Store) -> T_co:  # noqa: ARG002
        """Return the result. It may depend on nothing but the query's fields and `db`."""
        raise TypeError(f"the query {type(self).__name__} needs a method `run(self, db)`")

    def needs(self, db: Store) -> Iterable[Need]:  # noqa: ARG002
        """Return the permissions that the sender needs; by default, to read the whole feature."""
        return (Need("feature", READ),)
