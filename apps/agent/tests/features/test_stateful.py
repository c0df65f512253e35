"""The library's model of the registry, with prepared queries and the history in its replicas."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import invariant, rule

from catalog._registry.services.part import Services
from catalog_agent.features.history import History
from catalog_agent.features.history.part import Leader
from catalog_agent.features.queries import PreparedQuery, Queries, QueryService
from catalog_agent.registry import AgentRegistry
from tests.catalog.registry import test_stateful as library
from tests.catalog.registry.test_stateful import NAMES, SESSIONS, Do, calls, operations, pauses

pytestmark = pytest.mark.long

query_operations: st.SearchStrategy[Any] = st.one_of(
    calls(
        Queries.set,
        st.builds(
            PreparedQuery,
            st.just("q"),
            st.builds(QueryService, st.sampled_from(NAMES)),
            session=st.sampled_from(("", *SESSIONS)),
        ),
    ),
    st.just(Do(Queries.delete, ("q",))),
    st.just(Do(History.record_leader, (Leader("s1", ("s1",), ()), 0))),
)


class Model(library.Model):
    """The catalog with one prepared query."""

    query: PreparedQuery | None = None

    def kv(self, step: Any, index: int, stamp: float) -> bool:
        """Apply a step on keys, sessions or queries."""
        match step:
            case Do(Queries.set, (query,)):
                if query.session and query.session not in self.sessions:
                    return False
                self.query = query
            case Do(Queries.delete):
                self.query = None
            case Do(History.record_leader):
                pass  # from now on, each change is an event in the replicas as well
            case _:
                return super().kv(step, index, stamp)
        return True

    def end(self, session_id: str, index: int, stamp: float) -> None:
        """End a session, and its query."""
        super().end(session_id, index, stamp)
        if self.query is not None and self.query.session == session_id:
            self.query = None


class AgentMachine(library.RegistryMachine):
    """Replicas with the agent's features."""

    REGISTRY = AgentRegistry
    MODEL = Model
    READS = (*library.READS, (Queries.get, ("q",), {}))
    COARSE = (Services.names, Queries.get)

    @rule(
        entries=st.lists(st.tuples(query_operations | operations, pauses), min_size=1, max_size=8)
    )
    def apply_with_queries(self, entries: list[tuple[Any, float]]) -> None:
        """Apply a run in which some of the operations concern the query."""
        self.apply(entries)

    @invariant()
    def the_query_agrees(self) -> None:
        """Each replica has the query of the model."""
        assert isinstance(self.model, Model)
        for replica in self.replicas:
            query = replica.read(Queries.get, "q").value
            assert (self.model.query and self.model.query.service) == (query and query.service)


TestAgent = AgentMachine.TestCase
TestAgent.settings = settings(max_examples=60, stateful_step_count=20, deadline=None)
