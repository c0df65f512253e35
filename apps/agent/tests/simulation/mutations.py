"""Mutations of the agent: `python -m apps.agent.tests.simulation.mutations`."""

from __future__ import annotations

import ssl
import sys
from typing import Any

import pytest
from attrs import evolve

from apps.agent.tests.simulation.users import AgentWorkload
from catalog.lowlevel import RunningNode
from catalog_agent.features.queries import failover
from tests.mutation.__main__ import main
from tests.mutation.framework import Mutation, NamedTest, caught_by
from tests.mutation.registry_runs import RegistryRuns


def across(promises: str) -> RegistryRuns:
    """Return a detector that simulates two data centres and expects one of these violations."""
    return RegistryRuns(promises, datacenters=2, users=AgentWorkload)


def named(test: str) -> NamedTest:
    """Return a detector that runs one of the agent's tests."""
    return NamedTest(f"apps/agent/tests/{test}", table="apps.agent.tests.simulation.mutations")


@caught_by(
    across("Crosstalk"),
    named("test_datacenters.py::test_an_event_is_fired_only_in_the_data_centre_that_it_names"),
)
def event_fired_locally(patch: pytest.MonkeyPatch) -> None:
    """An agent fires an event for another data centre locally."""
    answer = RunningNode._answer

    async def mutated(node: RunningNode, call: Any) -> Any:
        is_event = call.offer.name == "UserEvents.fire"
        return await answer(node, evolve(call, datacenter="") if is_event else call)

    patch.setattr(RunningNode, "_answer", mutated)


@caught_by(named("test_datacenters.py::test_a_query_without_local_instances_fails_over"))
def origin_not_reported(patch: pytest.MonkeyPatch) -> None:
    """A query reports remote instances as local."""
    fail_over = failover._fail_over

    async def mutated(local: Any, *ways: Any) -> Any:
        reply = await fail_over(local, *ways)
        return evolve(reply, value=evolve(reply.value, datacenter=local.value.datacenter))

    patch.setattr(failover, "_fail_over", mutated)


@caught_by(named("test_datacenters.py::test_a_query_without_local_instances_fails_over"))
def failover_not_followed(patch: pytest.MonkeyPatch) -> None:
    """A prepared query ignores its failover settings."""
    patch.setattr(failover, "candidates", lambda *_: [])


@caught_by(
    named(
        "acl/test_monitoring.py::test_hidden_items_are_neither_listed_nor_counted",
    )
)
def history_ignores_tokens(patch: pytest.MonkeyPatch) -> None:
    """The history shows events of services and keys that the caller may not read."""
    for module in ("part", "server_overview"):
        patch.setattr(f"catalog_agent.features.history.{module}.is_visible", lambda *_: True)


@caught_by(
    named(
        "http/test_ports.py::test_other_addresses_check_the_host_only_on_request",
    )
)
def host_not_checked(patch: pytest.MonkeyPatch) -> None:
    """The HTTP port accepts any `Host`, so a web page can use it under its own domain name."""
    patch.setattr("catalog_agent.http.guard.Guard._is_allowed_host", lambda *_: True)


@caught_by(
    named(
        "http/test_ports.py::test_https_can_require_client_certificates",
    )
)
def client_certificate_optional(patch: pytest.MonkeyPatch) -> None:
    """HTTPS asks for a client certificate, but also accepts clients without one."""
    patch.setattr(ssl, "CERT_REQUIRED", ssl.CERT_OPTIONAL)


@caught_by(
    named(
        "http/test_encodings.py::test_cached_responses_equal_uncached_ones",
    )
)
def encoding_of_another_value(patch: pytest.MonkeyPatch) -> None:
    """A response is kept by its URL and token, whatever the read returns."""
    patch.setattr(
        "catalog_agent.http.encodings.Encodings._find",
        lambda self, key, _value: self._entries.get(key, (None, None))[1],
    )


@caught_by(
    named(
        "acl/test_revocation.py::test_the_log_stream_closes_when_its_permission_is_revoked[token]"
    )
)
def log_stream_checked_once(patch):
    """The stream of the log goes on after its token has ended."""
    patch.setattr("catalog_agent.http.monitor._while_permitted", lambda _, lines: lines)


MUTATIONS = {
    mutation.name: mutation for mutation in list(vars().values()) if isinstance(mutation, Mutation)
}

if __name__ == "__main__":
    sys.exit(main(mutations=MUTATIONS))
