"""The parts of the standard registry with their values, and the steps of transactions.

The methods of `Catalog` cover the common calls. For the others, name a part's method yourself:

    await catalog.do(Services.register_node, Node("db", "10.0.0.9"))
    await catalog.call(Registrar.checks)  # the agent itself offers `Registrar` and `Lookups`

The functions here are for the commands and queries of a part of your own.
"""

from catalog.node.access.agent_tokens import AgentToken, AgentTokens
from catalog.node.local.registrar import Registrar
from catalog.node.local.registrations import LocalCheck
from catalog.node.lookups import Lookups
from catalog.registry.access.part import Tokens
from catalog.registry.access.rules import RulesError
from catalog.registry.access.values import AccessRole, Identity, Policy, Token
from catalog.registry.calls import announce, caller, now, reply
from catalog.registry.coordinates import Coordinate, Coordinates
from catalog.registry.indexes import index_of, note_change, note_end
from catalog.registry.keys.part import Keys
from catalog.registry.keys.values import KeyChange
from catalog.registry.services.checks import AliasCheck, GrpcCheck, ScriptCheck, UdpCheck
from catalog.registry.services.part import Services
from catalog.registry.services.values import (
    CheckState,
    NodeCheck,
    NodeView,
    ServiceAddress,
    Weights,
)
from catalog.registry.sessions.part import Sessions
from catalog.registry.sessions.values import Behaviour, SessionRecord
from catalog.registry.steps import (
    Acquire,
    CreateSession,
    DeleteKey,
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    DestroySession,
    ExpectAbsent,
    ExpectHolder,
    ExpectIndex,
    PutKey,
    ReadCheck,
    ReadKey,
    ReadNode,
    ReadService,
    ReadTree,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    Release,
)
from catalog.registry.transactions import StepOutcome, Transactions

__all__ = [
    "AccessRole",
    "Acquire",
    "AgentToken",
    "AgentTokens",
    "AliasCheck",
    "Behaviour",
    "CheckState",
    "Coordinate",
    "Coordinates",
    "CreateSession",
    "DeleteKey",
    "DeregisterCheck",
    "DeregisterNode",
    "DeregisterService",
    "DestroySession",
    "ExpectAbsent",
    "ExpectHolder",
    "ExpectIndex",
    "GrpcCheck",
    "Identity",
    "KeyChange",
    "Keys",
    "LocalCheck",
    "Lookups",
    "NodeCheck",
    "NodeView",
    "Policy",
    "PutKey",
    "ReadCheck",
    "ReadKey",
    "ReadNode",
    "ReadService",
    "ReadTree",
    "RegisterCheck",
    "RegisterNode",
    "RegisterService",
    "Registrar",
    "Release",
    "RulesError",
    "ScriptCheck",
    "ServiceAddress",
    "Services",
    "SessionRecord",
    "Sessions",
    "StepOutcome",
    "Token",
    "Tokens",
    "Transactions",
    "UdpCheck",
    "Weights",
    "announce",
    "caller",
    "index_of",
    "note_change",
    "note_end",
    "now",
    "reply",
]
