"""Prepared queries: lookups that are stored in the catalog under a name.

This module defines the value types; `catalog_agent.features.queries.part` stores and resolves them.
A query is executed by its ID or name. A template query matches all names that start with its own,
and can use the requested name in its fields: `${name.full}`, `${name.prefix}`, `${name.suffix}`,
and `${match(0)}` with the groups of its regular expression.

A query can fail over to other data centres, which need not store it themselves; see `Failover` and
`catalog_agent.features.queries.failover`.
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
from catalog.lowlevel import HIDDEN, check_tags, evolve_unchecked
from catalog_agent.patterns import check_pattern


@frozen
class Template:
    """The settings that let one query match many names."""

    type: str = field(default="name_prefix_match", validator=check_optional_name)
    """The template type. If empty, the other fields have no effect and the query matches only its
    own name."""
    regexp: str = field(default="", validator=check_pattern)
    remove_empty_tags: bool = field(default=False, validator=instance_of(bool))


@frozen
class Failover:
    """The data centres to try if there is no local instance."""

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
    """A unique name. If empty, the query can be executed only by ID."""
    session: str = field(default="", validator=check_optional_name)
    """The session that the query is tied to. The query is deleted when the session ends."""
    template: Template | None = None
    dns_ttl: float | None = field(default=None, converter=seconds)
    """How long a DNS response may be cached, in seconds. `None` uses the DNS server's setting."""
    token: str = field(default="", repr=False, converter=clip, validator=check_text)
    """The secret of the token whose permissions apply when the query is executed. If it is
    empty, the caller's token applies."""
    create_index: int = field(default=0, eq=False)
    modify_index: int = field(default=0, eq=False)

    @property
    def lower_name(self) -> str:
        """The lower-case name, for case-insensitive lookup."""
        return self.name.lower()

    @property
    def is_template(self) -> bool:
        """Return whether the query matches all names that begin with its own."""
        return self.template is not None and self.template.type != ""

    def visible_to(self, caller: Caller) -> PreparedQuery | None:
        """See `Caller.visible`. Only callers that may write tokens see the query's token."""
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
