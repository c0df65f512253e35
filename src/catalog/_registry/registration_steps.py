"""Runs the steps that register a service and its checks as a single write.

Consul's API has separate steps for them, but we store both in one row. The values of those steps
are expensive too: each repeats the node and the service, and every server encodes them in case the
call is retried. For a new instance, the caller can derive them from its own steps and the node. So
a *compact* outcome has only the node, as the value of `RegisterService`, and omits even that while
it stays the same.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from attrs import define

import quorum
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.calls import registry
from catalog._registry.services.part import Services
from catalog._registry.services.values import CheckState, Instance, NodeCheck, NodeView
from catalog._registry.steps import RegisterCheck, RegisterService, Step, Value
from catalog.errors import Refused

_MUST_NOT_EXIST: Final = 0
"""The `cas` that only a missing row matches; see `check_cas`."""


@define
class RegistrationSteps:
    """A `RegisterService`, and the steps directly after it that add checks to that service."""

    first: RegisterService
    rest: list[RegisterCheck]

    @property
    def steps(self) -> list[Step]:
        """All steps, in order."""
        return [self.first, *self.rest]

    @property
    def checks(self) -> list[CheckState]:
        """The checks that the steps add."""
        return [step.check for step in self.rest]

    def includes(self, step: RegisterCheck) -> bool:
        """Return whether a step unconditionally adds another check to this service."""
        first = self.first
        is_same_service = step.node == first.node and step.service_id == first.service.id
        is_repeated = any(step.check.id == other.check.id for other in self.rest)
        return is_same_service and step.cas is None and not is_repeated

    def write(self, *, only_new: bool) -> bool:
        """Run all steps at once. Return false, and change nothing, if they must run separately.

        With `only_new`, this succeeds only if the steps create the instance and all of its checks,
        as `values` assumes.
        """
        services = registry().services
        if type(services) is not Services:  # a subclass may override the commands of the steps
            return False
        if only_new and not self._can_create_everything():
            return False
        cas = _MUST_NOT_EXIST if only_new else self.first.cas
        try:
            self._write(services, cas)
        except Refused:
            return False
        return True

    def _can_create_everything(self) -> bool:
        """Return whether the instance may be new, and all of its checks come from the steps."""
        expects_existing_instance = self.first.cas not in (None, _MUST_NOT_EXIST)
        return not expects_existing_instance and not self.first.service.checks

    @quorum.command
    def _write(self, services: Services, cas: int | None) -> None:
        """Write the service with its checks. This is a command so that a refusal rolls it back."""
        first = self.first
        services._register(  # noqa: SLF001 - hidden from clients
            first.node, first.service, self.checks, cas=cas, keep_checks=first.keep_checks
        )

    def values(self, view: NodeView, index: int) -> Iterator[Value]:
        """Yield the value of each step, given that they created the instance at this index."""
        service = evolve_unchecked(self.first.service, create_index=index, modify_index=index)
        yield Instance(
            node=view.node,
            service=service,
            node_health=view.health,
            checks=(),  # the later steps add them
            create_index=index,
            modify_index=index,
            node_checks=view.checks,
        )
        for check in self.checks:
            state = evolve_unchecked(check.clipped(), create_index=index, modify_index=index)
            yield NodeCheck(view.node, service, state)


def grouped(steps: Sequence[Step]) -> list[Step | RegistrationSteps]:
    """Combine each `RegisterService` with the steps directly after it that add its checks."""
    groups: list[Step | RegistrationSteps] = []
    registration: RegistrationSteps | None = None
    for step in steps:
        if type(step) is RegisterService:
            registration = RegistrationSteps(first=step, rest=[])
            groups.append(registration)
        elif type(step) is RegisterCheck and registration and registration.includes(step):
            registration.rest.append(step)
        else:
            registration = None
            groups.append(step)
    return groups
