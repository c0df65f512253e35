"""Requests about the services and checks that are registered with the agent that is asked."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Protocol

from attrs import field, frozen
from attrs.validators import instance_of

from catalog.features.services.checks import Check, Status
from catalog.features.services.commands import needs_to_change
from catalog.features.services.credentials import public_check
from catalog.features.services.values import CheckState, Service
from catalog.limits import (
    check_interval,
    check_name,
    check_optional_name,
    check_text,
    clip,
    seconds,
)
from catalog.node.part import Part
from catalog.rpc.needs import FILTERED, READ, WRITE, Caller, Need
from catalog.rpc.request import Answerer, Request, request

if TYPE_CHECKING:
    from catalog.node.running import RunningNode


class Registered(Protocol):
    """The part of `LocalState` that translates the IDs in requests to names of services."""

    @property
    def states(self) -> Mapping[str, CheckState]:
        """The state of each check, by ID."""

    def service(self, service_id: str) -> Service | None:
        """Return the service with an ID, or `None`."""

    def owner(self, check_id: str) -> str:
        """Return the ID of the service of a check; empty for a check of the node."""


class Registrations(Part):
    """The part in which the permissions for these requests look up IDs."""

    local: Registered


def _name_of(node: RunningNode, service_id: str) -> str | None:
    """Return the name of a service; empty for the node itself, and `None` for an unknown ID."""
    if not service_id:
        return ""
    service = node.part(Registrations).local.service(service_id)
    return None if service is None else service.name


def _needs_to_register(request: Register, node: RunningNode) -> list[Need]:
    """Return the needs for the new name, and for the one that the service had before."""
    before = _name_of(node, request.service.id)
    names = dict.fromkeys((request.service.name, before or request.service.name))
    return [Need("service", WRITE, name) for name in names]


def _needs_of_service(request: Any, node: RunningNode, *, remove: bool = False) -> tuple[Need, ...]:
    """Return the need to change a service, or the node; without the service there is none."""
    name = _name_of(node, request.service_id)
    return () if name is None else needs_to_change(node.name, name, remove=remove)


def _needs_of_check(request: Any, node: RunningNode) -> tuple[Need, ...]:
    local = node.part(Registrations).local
    if request.check_id not in local.states:
        return ()
    return needs_to_change(node.name, _name_of(node, local.owner(request.check_id)))


def _needs_to_read(request: LocalService, node: RunningNode) -> tuple[Need, ...]:
    name = _name_of(node, request.service_id)
    return (Need("service", READ, name),) if name else ()


@request(Answerer.AGENT, needs=_needs_to_register)
@frozen
class Register(Request[int]):
    """Register a service on the agent's node; the result is the index of the log entry."""

    service: Service = field(validator=instance_of(Service))
    keep: bool = field(default=True, kw_only=True, validator=instance_of(bool))
    """True if the agent registers the service again after a restart; this needs a `data_dir`."""
    owner: str = field(default="", kw_only=True, validator=check_optional_name)
    """The process that registers the service, as a text that sorts by the time of its first
    registration. The part after its last `-` is the same within a process. A service may have
    several owners: it has the definition of the latest one, and stays until the last one
    deregisters it. Empty: the request acts alone, and the service belongs to no owner then."""


@request(Answerer.AGENT, needs=_needs_of_service, repeatable=False)
@frozen
class Hold(Request[None]):
    """Show that an owner of a service is alive. It lasts until its sender or its connection ends.

    The owner then gives way to the others, and does not keep the service when they deregister it.
    If it was the last one, the service is critical until it is registered again.
    """

    service_id: str = field(validator=check_name)
    owner: str = field(validator=check_name)
    """See `Register.owner`."""

    @property
    def wait_seconds(self) -> float:
        """See `Request.wait_seconds`."""
        return inf


@request(Answerer.AGENT, needs=_needs_of_service)
@frozen
class Drain(Request[int]):
    """Start or stop draining a service: it serves its present clients and gets no new ones."""

    service_id: str = field(validator=check_name)
    terminating: bool = field(default=True, validator=instance_of(bool))


@request(Answerer.AGENT, needs=partial(_needs_of_service, remove=True))
@frozen
class Deregister(Request[int]):
    """Remove a service from the agent's node."""

    service_id: str = field(validator=check_name)
    owner: str = field(default="", kw_only=True, validator=check_optional_name)
    """See `Register.owner`."""


@request(Answerer.AGENT, needs=_needs_of_service)
@frozen
class Heartbeat(Request[None]):
    """Report a status to all TTL checks of a service on the agent's node."""

    service_id: str = field(validator=check_name)
    status: Status = field(default=Status.PASSING, validator=instance_of(Status))
    output: str = field(default="", converter=clip, validator=check_text)


@request(Answerer.AGENT, needs=_needs_of_service)
@frozen
class RegisterLocalCheck(Request[int]):
    """Register a check of the agent's node, or of a service that is registered there."""

    check: Check
    """It must have an id."""
    service_id: str = field(default="", validator=check_optional_name)
    """Empty: the node."""


@request(Answerer.AGENT, needs=_needs_of_check)
@frozen
class DeregisterLocalCheck(Request[int]):
    """Remove a check from the agent's node."""

    check_id: str = field(validator=check_name)


@request(Answerer.AGENT, needs=_needs_of_check)
@frozen
class Report(Request[None]):
    """Report a status to one TTL check on the agent's node."""

    check_id: str = field(validator=check_name)
    status: Status = field(default=Status.PASSING, validator=instance_of(Status))
    output: str = field(default="", converter=clip, validator=check_text)


@request(Answerer.AGENT, needs=_needs_of_service)
@frozen
class Maintain(Request[int]):
    """Start or end the maintenance of a service, or of the whole node."""

    service_id: str = field(default="", validator=check_optional_name)
    """Empty: the node."""
    enable: bool = field(default=True, validator=instance_of(bool))
    reason: str = field(default="", converter=clip, validator=check_text)


@request(Answerer.AGENT, needs=FILTERED)
@frozen
class LocalServices(Request[tuple[Service, ...]]):
    """List the services that are registered with the agent, by id."""


@request(Answerer.AGENT, needs=_needs_to_read)
@frozen
class LocalService(Request[Service | None]):
    """Return a service that is registered with the agent; `None`: there is none with this id."""

    service_id: str = field(validator=check_text)
    unlike: Service | None = None
    """Wait while the service is equal to this one; `None`: do not wait."""
    wait: float = field(default=10.0, converter=seconds, validator=check_interval)
    """Wait no longer than this (seconds); then the result is the service as it is."""

    @property
    def wait_seconds(self) -> float:
        """See `Request.wait_seconds`."""
        return 0.0 if self.unlike is None else self.wait


@frozen
class LocalCheck:
    """A check that is registered with the agent, with its state."""

    state: CheckState
    definition: Check | None
    """`None`: a check that nothing runs, such as that for maintenance."""
    service: Service | None
    """`None`: a check of the node."""

    def visible_to(self, caller: Caller) -> LocalCheck | None:
        """See `Caller.visible`. Only those who may register it again see its credentials."""
        service = self.service
        resource, name = ("node", caller.agent) if service is None else ("service", service.name)
        if not caller.may_read(resource, name):
            return None
        if caller.may(Need(resource, WRITE, name)):
            return self
        definition = self.definition and public_check(self.definition)
        return LocalCheck(self.state, definition, service and service.without_credentials())


@request(Answerer.AGENT, needs=FILTERED)
@frozen
class LocalChecks(Request[tuple[LocalCheck, ...]]):
    """List the checks that are registered with the agent, by id."""
