"""The fields allowed in Consul's request objects; see `Fields.only`.

A misspelt field must be an error: otherwise a service is registered without its check, or a whole
node is removed instead of one service.
"""

from __future__ import annotations

from typing import Final

COMMON: Final = (
    "Namespace Partition PeerName Datacenter Token WriteRequest CreateIndex ModifyIndex RaftIndex"
)
"""Clients add these to any object, or send them back with an object that they have read."""


def _names(text: str) -> frozenset[str]:
    return frozenset(f"{COMMON} {text}".lower().split())


SERVICE: Final = _names(
    "Kind ID Name Service Tags Meta Address Port Ports SocketPath TaggedAddresses Weights "
    "EnableTagOverride Check Checks Proxy Connect Locality AI ContentHash Replication"
)
CHECK: Final = _names(
    "ID CheckID Name Notes Status ServiceID TTL Interval Timeout HTTP Header Method Body "
    "DisableRedirects TLSServerName TLSSkipVerify TCP UDP GRPC GRPCUseTLS Args ScriptArgs Shell "
    "AliasNode AliasService SuccessBeforePassing FailuresBeforeWarning FailuresBeforeCritical "
    "DeregisterCriticalServiceAfter H2PingUseTLS"
)
"""The fields of a check that an agent runs."""
CHECK_STATE: Final = _names(
    "Node CheckID Name Status Notes Output ServiceID ServiceName ServiceTags Type Interval Timeout "
    "ExposedPort Definition"
)
NODE: Final = _names("ID Node Address TaggedAddresses Meta Locality")
REGISTRATION: Final = _names(
    "ID Node Address TaggedAddresses NodeMeta Locality Service Check Checks SkipNodeUpdate"
)
DEREGISTRATION: Final = _names("Node Address ServiceID CheckID")
SESSION: Final = _names("ID Name Node LockDelay Behavior TTL Checks NodeChecks ServiceChecks")
QUERY: Final = _names("ID Name Session Template Service DNS")
QUERY_SERVICE: Final = _names(
    "Service Failover OnlyPassing Near Tags NodeMeta ServiceMeta IgnoreCheckIDs"
)
FAILOVER: Final = _names("NearestN Datacenters Targets")
FAILOVER_TARGET: Final = _names("Datacenter")
