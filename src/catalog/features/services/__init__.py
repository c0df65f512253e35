"""Nodes with their services and checks; the leader keeps the nodes in agreement with gossip."""

from typing import Final

from catalog.features.services.checks import (
    AliasCheck,
    Check,
    GrpcCheck,
    HttpCheck,
    ScriptCheck,
    Status,
    TcpCheck,
    TtlCheck,
    UdpCheck,
)
from catalog.features.services.commands import (
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    ReadCheck,
    ReadNode,
    ReadService,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    SetCheck,
    SetNodeHealth,
)
from catalog.features.services.lockout import LockoutCheck
from catalog.features.services.queries import Checks, GetNode, Lookup, Nodes, Services
from catalog.features.services.reconciler import Reconciler
from catalog.features.services.table import SERVICE_TABLE
from catalog.features.services.values import (
    Answer,
    Change,
    CheckState,
    Instance,
    Node,
    NodeCheck,
    NodeView,
    Service,
    ServiceAddress,
    View,
    Weights,
)
from catalog.node.feature import Feature

SERVICES: Final[Feature] = Feature(
    "services",
    tables=[SERVICE_TABLE],
    commands=[
        RegisterNode,
        DeregisterNode,
        RegisterService,
        DeregisterService,
        RegisterCheck,
        DeregisterCheck,
        SetCheck,
        SetNodeHealth,
        ReadNode,
        ReadService,
        ReadCheck,
    ],
    queries=[Lookup, Services, Nodes, GetNode, Checks],
    on_agent=[LockoutCheck],
    on_server=[Reconciler],
)
"""The feature of nodes, services and checks."""

__all__ = [
    "SERVICES",
    "SERVICE_TABLE",
    "AliasCheck",
    "Answer",
    "Change",
    "Check",
    "CheckState",
    "Checks",
    "DeregisterCheck",
    "DeregisterNode",
    "DeregisterService",
    "GetNode",
    "GrpcCheck",
    "HttpCheck",
    "Instance",
    "Lookup",
    "Node",
    "NodeCheck",
    "NodeView",
    "Nodes",
    "ReadCheck",
    "ReadNode",
    "ReadService",
    "RegisterCheck",
    "RegisterNode",
    "RegisterService",
    "ScriptCheck",
    "Service",
    "ServiceAddress",
    "Services",
    "SetCheck",
    "SetNodeHealth",
    "Status",
    "TcpCheck",
    "TtlCheck",
    "UdpCheck",
    "View",
    "Weights",
]
