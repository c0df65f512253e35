"""The defaults of the values in log entries and snapshots."""

from __future__ import annotations

from typing import Any, get_args

import attrs

from catalog import Registry
from catalog._registry.steps import Step

FROZEN = """
Acquire.flags=0
AliasCheck.node=
AliasCheck.service_id=
CheckState.create_index=0
CheckState.extensions={}
CheckState.kind=
CheckState.modify_index=0
CheckState.name=computed
CheckState.notes=
CheckState.output=
Coordinate.adjustment=0.0
Coordinate.error=1.5
Coordinate.height=1e-05
Coordinate.segment=
Definition.deregister_critical_after=None
Definition.id=
Definition.name=
Definition.notes=
Definition.status=critical
DeleteKey.cas=None
DeleteKey.recurse=False
DeregisterCheck.cas=None
DeregisterNode.cas=None
DeregisterService.cas=None
GrpcCheck.tls=False
GrpcCheck.tls_server_name=
GrpcCheck.tls_skip_verify=False
HttpCheck.body=
HttpCheck.follow_redirects=True
HttpCheck.headers={}
HttpCheck.method=GET
HttpCheck.tls_server_name=
HttpCheck.tls_skip_verify=False
Identity.datacenters=()
KeyValue.create_index=0
KeyValue.flags=0
KeyValue.lock_index=0
KeyValue.modify_index=0
KeyValue.session=
Node.create_index=0
Node.datacenter=dc1
Node.extensions={}
Node.id=
Node.meta={}
Node.modify_index=0
Node.role=client
Node.tagged_addresses={}
Policy.create_index=0
Policy.datacenters=()
Policy.description=
Policy.modify_index=0
Policy.rules=()
Policy.text=
Probe.failures_before_critical=1
Probe.failures_before_warning=None
Probe.interval=10.0
Probe.success_before_passing=1
Probe.timeout=10.0
PutKey.cas=None
PutKey.flags=0
ReadKey.required=True
ReadTree.prefix=
RegisterCheck.cas=None
RegisterCheck.service_id=
RegisterNode.cas=None
RegisterNode.keep_identity=False
RegisterNode.update=True
RegisterService.cas=None
RegisterService.keep_checks=False
Release.flags=0
AccessRole.create_index=0
AccessRole.description=
AccessRole.identities=()
AccessRole.modify_index=0
AccessRole.policies=()
Rule.name=
Rule.prefix=False
AutopilotConfig.interval=2.0
AutopilotConfig.remove_lost=True
AutopilotConfig.stable_seconds=10.0
AutopilotConfig.voters_min=0
ActiveAutopilotConfig.create_index=0
ActiveAutopilotConfig.modify_index=0
ScriptCheck.timeout=30.0
Service.address=
Service.checks=()
Service.create_index=0
Service.enable_tag_override=False
Service.extensions={}
Service.id=computed
Service.kind=
Service.meta={}
Service.modify_index=0
Service.port=0
Service.tagged_addresses={}
Service.tags=()
Service.terminating=False
Service.weights=Weights(passing=1, warning=1)
ServiceAddress.port=0
SessionRecord.behaviour=release
SessionRecord.create_index=0
SessionRecord.lock_delay=15.0
SessionRecord.modify_index=0
SessionRecord.name=
SessionRecord.node_checks=('serfHealth',)
SessionRecord.service_checks=()
SessionRecord.ttl=None
Token.create_index=0
Token.created=0.0
Token.description=
Token.expires=None
Token.identities=()
Token.local=False
Token.modify_index=0
Token.policies=()
Token.roles=()
Weights.passing=1
Weights.warning=1"""


def shown(default: Any) -> Any:
    """Return a field's default, or a marker if it is computed from other fields."""
    factory = getattr(default, "factory", None)
    if factory is None:
        return getattr(default, "value", default)
    return "computed" if default.takes_self else factory()


def stored_classes() -> set[type]:
    """Return the classes of all values in log entries and snapshots."""
    todo: list[Any] = [Registry, Step]
    found = set()
    while todo:
        kind = todo.pop()
        todo += get_args(kind)
        if isinstance(kind, type) and attrs.has(kind) and kind not in found:
            found.add(kind)
            todo += [field.type for field in attrs.fields(attrs.resolve_types(kind))]
            todo += [base for base in kind.__bases__ if attrs.has(base)]
    return found


def test_defaults_are_frozen() -> None:
    """A value that was stored before it had a field gets the default: another one would change it.

    Add new fields to the list before a release. To offer users another default, change it where
    they are served.
    """
    found = {
        f"{kind.__name__}.{field.name}={shown(field.default)}"
        for kind in stored_classes()
        for field in attrs.fields(kind)
        if field.default is not attrs.NOTHING
    }

    assert set() == set(FROZEN.splitlines()[1:]) - found
