"""Prepared queries: lookups that are stored in the catalog under a name.

This module has the values; `catalog_agent.features.queries.part` stores and resolves them.
A query is executed by its ID or name. One with a template matches all names that start with its
own, and can use the requested name in its fields: `${name.full}`,
`${name.prefix}`, `${name.suffix}`, and `${match(0)}` with the groups of its regular expression.

Where nothing is found here, other data centres are asked if the query says so: see `Failover`, and
`catalog_agent.features.queries.failover`, which does it. They need not have the query.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field, frozen
from attrs.validators import ge, instance_of

from catalog import WRITE, Caller, Instance, Need
from catalog.limits import (
    check_name,
    check_names,
    check_optional_name,
    check_text,
    clip,
    mapping_field,
    seconds,
    strings,
)
from catalog.lowlevel import check_tags, evolve_unchecked
from catalog.parts import HIDDEN
from catalog_agent.patterns import check_pattern


@frozen
class Template:
    """The part of a query by which it matches many names."""

    type: str = field(default="name_prefix_match", validator=check_optional_name)
    """Empty: the other fields are only stored, and the query answers to its own name."""
    regexp: str = field(default="", validator=check_pattern)
    remove_empty_tags: bool = field(default=False, validator=instance_of(bool))


@frozen
class Failover:
    """The other data centres to ask if there is no instance here."""

    nearest_n: int = field(default=0, validator=[instance_of(int), ge(0)])
    """The number of nearest data centres, by round-trip time, that are asked first."""
    datacenters: tuple[str, ...] = field(default=(), converter=strings, validator=check_names)
    """The data centres that are asked next, in order. Unknown ones are skipped."""


@frozen
class QueryService:
    """The instances that a query selects."""

    service: str = field(validator=check_name)
    failover: Failover = Failover()
    only_passing: bool = field(default=False, validator=instance_of(bool))
    """True to leave out instances with a warning; critical ones are always left out."""
    near: str = field(default="", validator=check_optional_name)
    """Sort by distance from this node. `_agent` means the agent that received the request, and
    `_ip` the node with the client's address."""
    tags: tuple[str, ...] = field(default=(), converter=strings, validator=check_tags)
    """Tags that an instance must have. A tag with a leading `!` must be absent."""
    node_meta: Mapping[str, str] = mapping_field()
    service_meta: Mapping[str, str] = mapping_field()
    ignore_check_ids: tuple[str, ...] = field(default=(), converter=strings, validator=check_names)


@frozen
class PreparedQuery:
    """A stored query."""

    id: str = field(validator=check_name)
    """A UUID that the client chooses."""
    service: QueryService = field(validator=instance_of(QueryService))
    name: str = field(default="", validator=check_optional_name)
    """Unique. Empty: the query is executed by its ID only."""
    session: str = field(default="", validator=check_optional_name)
    """The query ends with this session."""
    template: Template | None = None
    dns_ttl: float | None = field(default=None, converter=seconds)
    """Seconds for which a DNS answer may be cached; `None`: the setting of the DNS server."""
    token: str = field(default="", repr=False, converter=clip, validator=check_text)
    """The secret of the token whose permissions apply when the query is executed. If it is
    empty, the caller's token applies."""
    create_index: int = field(default=0, eq=False)
    modify_index: int = field(default=0, eq=False)

    @property
    def lower_name(self) -> str:
        """Finds the query in any case."""
        return self.name.lower()

    @property
    def is_template(self) -> bool:
        """Return whether the query answers to all names that begin with its own."""
        return self.template is not None and self.template.type != ""

    def visible_to(self, caller: Caller) -> PreparedQuery | None:
        """See `Caller.visible`. Only those who may write tokens see the query's token."""
        if (self.name or self.is_template) and not caller.may_read("query", self.name):
            return None
        if self.token and not caller.may(Need("acl", WRITE)):
            return evolve_unchecked(self, token=HIDDEN)
        return self


@frozen
class QueryResult:
    """The result of a query."""

    query: PreparedQuery
    """The query, with its template filled in. A caller who may not read it gets only the name of
    its service and its `dns_ttl`."""
    instances: tuple[Instance, ...]
    near: str = ""
    """The node from which the instances are sorted by distance; empty if they are not sorted."""
    datacenter: str = ""
    """The data centre of the instances."""
    failovers: int = 0
    """The number of other data centres that were asked."""
