"""The table of prepared queries, and their execution.

A name selects the query with this ID or name. Otherwise it selects the template query with the
longest name that is a prefix of it, whose template is then filled in.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Final

from attrs import evolve, field, frozen
from attrs.validators import instance_of

from catalog import Command, Refuse, Table
from catalog.extend import READ, WRITE, Need, Refusal
from catalog.registry.services.checks import Status, worst
from catalog.features.services.table import has_meta
from catalog.registry.services.values import Instance
from catalog.features.sessions.table import SESSION_TABLE, require_session
from catalog.registry.sessions.values import SessionRecord
from catalog.limits import check_name
from catalog_agent.features.queries.values import PreparedQuery, QueryService
from catalog_agent.patterns import Pattern

if TYPE_CHECKING:
    from catalog import Store

PLACEHOLDER = re.compile(r"\$\{(?:name\.(full|prefix|suffix)|match\((\d{1,2})\)|agent\.segment)\}")


QUERY_TABLE: Final = Table(
    "queries",
    PreparedQuery,
    "id",
    {
        "name": lambda query: [query.name.lower()] if query.name else [],
        "session": lambda query: [query.session] if query.session else [],
    },
    watch_needs=lambda _index, _value: [Need("acl", READ)],  # knowing an ID is a permission
)


@QUERY_TABLE.on_change_of(SESSION_TABLE)
def _delete_with_session(db: Store, old: SessionRecord | None, new: SessionRecord | None) -> None:
    if old is not None and new is None:
        for query in db[QUERY_TABLE].where("session", old.id):
            db[QUERY_TABLE].delete(query.id)


def resolve(db: Store, name: str) -> PreparedQuery | None:
    """Return the query that a name or ID selects, with its template filled in, or `None`."""
    table = db[QUERY_TABLE]
    table.depend()  # any new template may match
    query = table.get(name) or next(iter(table.where("name", name.lower())), None)
    if query is None:
        found = (
            one
            for one in table.all()
            if one.is_template and name.lower().startswith(one.name.lower())
        )
        query = max(found, key=lambda one: len(one.name), default=None)
    if query is None or not query.is_template:
        return query
    try:
        return _filled_in(query, name)
    except ValueError:
        return None  # with this name the template gives an invalid service, tag or node


def _filled_in(query: PreparedQuery, name: str) -> PreparedQuery:
    """Return a query with the placeholders of its template filled in."""
    template = query.template
    assert template is not None, "only templates are filled in"
    groups: tuple[str, ...] = ()
    if template.regexp:
        groups = Pattern(template.regexp).groups(name)
    parts = {"full": name, "prefix": query.name, "suffix": name[len(query.name) :]}

    def value(place: re.Match[str]) -> str:
        if place[1]:
            return parts[place[1]]
        if place[2]:
            number = int(place[2])
            return groups[number] if number < len(groups) else ""
        return ""

    fill, service = partial(PLACEHOLDER.sub, value), query.service
    service = evolve(
        service,
        service=fill(service.service) or "-",
        near=fill(service.near),
        tags=tuple(fill(tag) or "!" for tag in service.tags),
        node_meta={key: fill(text) for key, text in service.node_meta.items()},
        service_meta={key: fill(text) for key, text in service.service_meta.items()},
    )
    if template.remove_empty_tags:
        service = evolve(service, tags=tuple(tag for tag in service.tags if tag.strip("! ")))
    return evolve(query, service=service)


def chosen(service: QueryService, instances: tuple[Instance, ...]) -> list[Instance]:
    """Return the instances that a query selects, in order."""
    return [instance for instance in instances if _fits(service, instance)]


def _fits(service: QueryService, instance: Instance) -> bool:
    states = [one for one in instance.all_checks if one.id not in service.ignore_check_ids]
    status = worst(state.status for state in states)
    if status is Status.CRITICAL or (service.only_passing and status is not Status.PASSING):
        return False
    if instance.service.terminating:
        return False
    tags = {tag.lower() for tag in instance.service.tags}
    for wanted in service.tags:
        if wanted.startswith("!") and len(wanted) > 1:
            if wanted[1:].lower() in tags:
                return False
        elif wanted.lower() not in tags:
            return False
    on_node = has_meta(instance.node, service.node_meta)
    return on_node and has_meta(instance.service, service.service_meta)


@frozen
class SetQuery(Command[None]):
    """Store a prepared query, or replace the one with the same ID."""

    query: PreparedQuery = field(validator=instance_of(PreparedQuery))

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        query = self.query
        if query.session:
            require_session(db, query.session)
        for other in db[QUERY_TABLE].where("name", query.name.lower()):
            if other.id != query.id:
                raise Refuse(
                    f"the name {query.name!r} belongs to query {other.id!r}: choose another name",
                    Refusal.ID_TAKEN,
                )
        db[QUERY_TABLE].put(query)

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        # Without any permission, anonymous callers could fill the registry with queries.
        own = _needs_to_change(self.query) or (Need("service", READ, self.query.service.service),)
        return (*own, *_needs_to_change(db[QUERY_TABLE].get(self.query.id)))


@frozen
class DeleteQuery(Command[None]):
    """Delete a prepared query; an unknown one is not an error."""

    query: str = field(validator=check_name)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        db[QUERY_TABLE].delete(self.query)

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return _needs_to_change(db[QUERY_TABLE].get(self.query))


def _needs_to_change(query: PreparedQuery | None) -> Iterable[Need]:
    """Return the need to change a query; without a name, knowing its ID is enough."""
    if query is None or not (query.name or query.is_template):
        return ()
    return (Need("query", WRITE, query.name),)
