"""The part of the registry that stores prepared queries, and selects their local instances.

A name selects the query with this ID or name. Otherwise it selects the template query with the
longest name that is a prefix of it, whose template is then filled in.
"""

from __future__ import annotations

import re
from functools import partial
from typing import ClassVar, Final

from attrs import Factory, define, evolve

import quorum
from catalog import READ, WRITE, Instance, Need, Refusal, Refused, Reply, Status, needs
from catalog.lowlevel import ANY_WRITE, nearest_first, require_session, worst, written
from catalog.parts import SessionRecord, caller, index_of, note_change, now, registry, reply
from catalog_agent.features.queries.values import PreparedQuery, QueryResult, QueryService
from catalog_agent.patterns import Pattern
from quorum.batteries import Table

PLACEHOLDER = re.compile(r"\$\{(?:name\.(full|prefix|suffix)|match\((\d{1,2})\)|agent\.segment)\}")
TOPIC: Final = "queries"


@define
class Queries:
    """The stored prepared queries. Knowing an unnamed query's ID grants access to it."""

    is_built_in: ClassVar[bool] = True

    rows: Table[str, PreparedQuery] = Factory(Table)

    def _permissions_to_read(self, id: str) -> list[Need]:
        query = self.rows.get(id)
        return [Need("query", READ, query.name)] if query and query.name else []

    def _permissions_to_explain(self, name: str) -> list[Need]:
        query = self._resolve(name)
        return [] if query is None else self._permissions_to_read(query.id)

    def _permissions_to_delete(self, id: str) -> list[Need]:
        return _permissions_to_change(self.rows[id]) if id in self.rows else [ANY_WRITE]

    def _permissions_to_set(self, query: PreparedQuery) -> list[Need]:
        # Without any permission, anonymous callers could fill the registry with queries.
        own = _permissions_to_change(query) or [Need("service", READ, query.service.service)]
        return own + _permissions_to_change(self.rows.get(query.id))

    @needs()
    def all(self) -> Reply[tuple[PreparedQuery, ...]]:
        """Return all queries. Unnamed queries are included only if the caller may read tokens."""
        reader = caller()
        rows = self.rows.scan().values()
        found = (
            query for query in rows if query.name or query.is_template or reader.may_read("acl")
        )
        return reply(tuple(found), index_of(TOPIC)).visible_to(reader)

    @needs(_permissions_to_read)
    def get(self, id: str) -> Reply[PreparedQuery | None]:
        """Return the query with this ID."""
        return reply(self.rows.get(id), index_of(TOPIC))

    @needs(_permissions_to_explain)
    def explain(self, name: str) -> Reply[PreparedQuery | None]:
        """Return the query that a name selects, with its template filled in."""
        return reply(self._resolve(name), index_of(TOPIC))

    @needs()
    def run(self, service: QueryService) -> Reply[tuple[Instance, ...]]:
        """Return the instances that a query from another data centre selects, unsorted."""
        found = registry().services.lookup(service.service)
        chosen = tuple(
            instance for instance in found.value.instances if _matches_query(service, instance)
        )
        return Reply(chosen, found.index, filtered=found.filtered)

    def select(
        self, name: str, near: str = "", agent: str = "", address: str = ""
    ) -> Reply[QueryResult | None]:
        """Return a query with its token and its local instances; see `QueryExecution.execute`."""
        if (query := self._resolve(name)) is None:
            return reply(None, index_of(TOPIC))
        found = self.run(query.service)
        near = _near_node(near or query.service.near, agent, address)
        result = QueryResult(query, nearest_first(found.value, near), near)
        return reply(result, max(found.index, index_of(TOPIC)))

    @needs(_permissions_to_set)
    @quorum.command
    def set(self, query: PreparedQuery) -> int:
        """Store a query, or replace the one with the same ID. Return the index."""
        if query.session:
            require_session(query.session)
        for other in self.rows.where("lower_name", query.lower_name) if query.name else ():
            if other != query.id:
                raise Refused(
                    f"the name {query.name!r} belongs to query {other!r}: choose another name",
                    Refusal.ID_TAKEN,
                )
        if query != (old := self.rows.get(query.id)):
            self.rows.put(query.id, written(query, old))
            note_change(TOPIC)
        return now().index

    @needs(_permissions_to_delete)
    @quorum.command
    def delete(self, id: str) -> int:
        """Delete a query; an unknown one is not an error. Return the index."""
        if self.rows.pop(id) is not None:
            note_change(TOPIC)
        return now().index

    def _on_session_ended(self, session: SessionRecord) -> None:
        for query in self.rows.where("session", session.id):
            self.delete(query)

    def _resolve(self, name: str) -> PreparedQuery | None:
        lower = name.lower()
        named = self.rows.where("lower_name", lower).values() if name else ()
        query = self.rows.get(name) or next(iter(named), None)
        if query is None:
            templates = self.rows.where("is_template", value=True).values()
            found = (template for template in templates if lower.startswith(template.lower_name))
            query = max(found, key=lambda template: len(template.name), default=None)
        if query is None or not query.is_template:
            return query
        try:
            return _render_template(query, name)
        except ValueError:
            return None  # with this name the template gives an invalid service, tag or node


def _permissions_to_change(query: PreparedQuery | None) -> list[Need]:
    has_name = query is not None and (query.name or query.is_template)
    return [Need("query", WRITE, query.name)] if query and has_name else []


def _near_node(near: str, agent: str, address: str) -> str:
    """Return the node from which a result is sorted by distance; empty if it is not."""
    if near == "_agent":
        near = agent
    elif near == "_ip":
        rows = registry().services.node_rows.scan()
        near = next((name for name, row in rows.items() if row.node.address == address), "")
    found = registry().coordinates.find(near).value if near else ()
    return str(found[0].node) if found else ""


def _render_template(query: PreparedQuery, name: str) -> PreparedQuery:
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

    fill = partial(PLACEHOLDER.sub, value)
    service = query.service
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


def _matches_query(service: QueryService, instance: Instance) -> bool:
    states = [check for check in instance.all_checks if check.id not in service.ignore_check_ids]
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
    on_node = service.node_meta.items() <= instance.node.meta.items()
    return on_node and service.service_meta.items() <= instance.service.meta.items()
