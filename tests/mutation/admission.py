"""Mutations of which servers are admitted to a registry."""

from __future__ import annotations

from catalog._cluster.autopilot import ServerState
from catalog._cluster.autopilot_task import Autopilot
from tests.mutation.framework import NamedTest, caught_by

ADMISSION = "tests/catalog/cluster/test_admission.py::"


@caught_by(
    NamedTest(
        ADMISSION + "test_a_new_server_reports_missing_commands_and_is_admitted_once_it_has_them"
    )
)
def admitted_without_a_feature(patch):
    """The leader admits a server that cannot apply the log."""

    async def all_fit(_autopilot, problems):
        return set(problems)

    patch.setattr(Autopilot, "_compatible_non_voters", all_fit)


@caught_by(
    NamedTest(ADMISSION + "test_a_server_that_left_does_not_return_below_the_active_version")
)
def returned_without_a_feature(patch):
    """The autopilot adds a server with data, whatever its release."""
    patch.setattr(ServerState, "eligible", property(lambda state: state.status.value == "alive"))


@caught_by(
    NamedTest(
        "tests/catalog/cluster/test_bootstrap.py::test_a_server_that_lacks_a_feature_is_not_counted"
    )
)
def counted_without_a_feature(patch):
    """Servers that replicate different things bootstrap a cluster."""
    same = property(lambda _: "registry", lambda *_: None)
    patch.setattr("catalog._cluster.metadata.AgentMetadata.kind", same)
