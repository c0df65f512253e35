"""The library's model of the registry, with prepared queries and the history in its replicas."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import invariant, rule

from catalog.features.services.queries import Services
from catalog.store.command import Command
from catalog_agent.features.queries.requests import GetQuery
from catalog_agent.features.queries.table import DeleteQuery, SetQuery
from catalog_agent.features.queries.values import PreparedQuery, QueryService
from catalog_agent.registry import FEATURES
from tests.catalog.features import test_stateful as library
from tests.catalog.features.test_stateful import NAMES, SESSIONS, operations, runs_of

pytestmark = pytest.mark.long

query_operations: st.SearchStrategy[Command[Any]] = st.one_of(
    st.builds(
        SetQuery,
        st.builds(
            PreparedQuery,
            st.just("q"),
            st.builds(QueryService, st.sampled_from(NAMES)),
            session=st.sampled_from(("", *SESSIONS)),
        ),
    ),
    st.just(DeleteQuery("q")),
)


class Model(library.Model):
    """The catalog with one prepared query."""

    query: PreparedQuery | None = None

    def kv(self, step: Any, index: int, stamp: int) -> bool:
        """Apply a step on keys, sessions or queries."""
        match step:
            case SetQuery(query):
                if query.session and query.session not in self.sessions:
                    return False
                self.query = query
            case DeleteQuery():
                self.query = None
            case _:
                return super().kv(step, index, stamp)
        return True

    def end(self, session_id: str, index: int, stamp: int) -> None:
        """End a session, and its query."""
        super().end(session_id, index, stamp)
        if self.query is not None and self.query.session == session_id:
            self.query = None


class AgentMachine(library.RegistryMachine):
    """Replicas with the agent's features."""

    FEATURES = (*library.RegistryMachine.FEATURES, *FEATURES)
    MODEL = Model
    READS = (*library.READS, GetQuery("q"))
    COARSE = (Services, GetQuery)

    @rule(
        entries=runs_of(st.booleans().flatmap(lambda own: query_operations if own else operations))
    )
    def apply_with_queries(self, entries: list[tuple[bytes, int]]) -> None:
        """Apply a run in which half of the operations concern the query."""
        self.apply(entries)

    @invariant()
    def the_query_agrees(self) -> None:
        """Each replica has the query of the model."""
        assert isinstance(self.model, Model)
        for replica in self.replicas:
            query = replica.find(GetQuery("q"))[0]
            assert (self.model.query and self.model.query.service) == (query and query.service)


TestAgent = AgentMachine.TestCase
TestAgent.settings = settings(max_examples=60, stateful_step_count=20, deadline=None)
