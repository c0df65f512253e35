"""The table of prepared queries, and their execution.

A name selects the query with this ID or name. Otherwise it selects the template query with the
longest name that is a prefix of it, whose template is then filled in.
"""

from __future__ import annotations

import re
from functools import partial

from attrs import Factory, define, evolve

from catalog.features.queries.values import PreparedQuery, QueryService
from catalog.features.services.checks import Status, worst
from catalog.features.services.table import has_meta
from catalog.features.services.values import Instance
from catalog.patterns import Pattern
from catalog.state.rows import Rows, Table, written
from catalog.store.snapshot import QueriesImage
from catalog.unchecked import replaced
from catalog.values.results import Reason, Refusal

PLACEHOLDER = re.compile(r"\$\{(?:name\.(full|prefix|suffix)|match\((\d{1,2})\)|agent\.segment)\}")


@define
class QueryTable(Table[PreparedQuery]):
    """Queries by id."""

    _by_name: dict[str, str] = Factory(dict)
    """The IDs of queries with a name, by name."""

    def queries(self) -> tuple[PreparedQuery, ...]:
        """Return all queries, sorted by ID."""
        return self._rows.ordered()

    def of_session(self, session: str) -> list[str]:
        """Return the IDs of the queries that end with a session, sorted."""
        return sorted(query.id for query in self._rows.values() if query.session == session)

    def set(self, query: PreparedQuery, index: int) -> Reason | None:
        """Add a query, or replace the one with its ID."""
        owner = self._by_name.get(query.name, query.id)
        if query.name and owner != query.id:
            return Refusal.ID_TAKEN, (
                f"the name {query.name!r} belongs to query {owner!r}; nothing changed: choose "
                f"another name"
            )
        old = self._rows.get(query.id)
        query = written(query, old, index)
        if old is not None and replaced(query, modify_index=old.modify_index) == old:
            return None
        self._rows.set(query.id, query)
        self._index_names()
        return None

    def delete(self, query_id: str) -> None:
        """Delete a query."""
        if self._rows.delete(query_id):
            self._index_names()

    def resolve(self, name: str) -> PreparedQuery | None:
        """Return the query that a name or ID selects, with its template filled in, or `None`."""
        query = self._rows.get(name) or self._rows.get(self._by_name.get(name, ""))
        if query is None:
            found = (one for one in self.queries() if one.is_template and name.startswith(one.name))
            query = max(found, key=lambda one: len(one.name), default=None)
        if query is None or not query.is_template:
            return query
        try:
            return _filled_in(query, name)
        except ValueError:
            return None  # with this name the template gives an invalid service, tag or node

    def rollback(self) -> None:
        """Undo the current entry."""
        if self._rows.touched:
            self._rows.rollback()
            self._index_names()

    def image(self) -> QueriesImage:
        """Return the content of this table in canonical order."""
        return QueriesImage(self.queries(), self.index)

    @classmethod
    def from_image(cls, image: QueriesImage) -> QueryTable:
        """Return the table with this content."""
        table = cls(image.index, Rows({query.id: query for query in image.queries}))
        table._index_names()
        return table

    def _index_names(self) -> None:
        """Rebuild `_by_name`; there are few queries, and they seldom change."""
        self._by_name = {query.name: query.id for query in self._rows.values() if query.name}


def _filled_in(query: PreparedQuery, name: str) -> PreparedQuery:
    """Return a query with the placeholders of its template filled in."""
    template = query.template
    assert template is not None, "only templates are filled in"
    groups: tuple[str, ...] = ()
    if template.regexp:
        groups = Pattern(template.regexp).groups(name)
    parts = {"full": name, "prefix": query.name, "suffix": name.removeprefix(query.name)}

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
