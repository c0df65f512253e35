"""Access control: tokens, the policies that they carry, and the decision for each request.

    async with open_node(config, ACL, GPUS) as node: ...

The feature knows no other one. Requests, commands, queries and tables declare the permissions that
they need (`Need`), and `authorizer` compares them with those of the sender's token.
`docs/registries/access-control.md` explains tokens and rules.
"""

from typing import Final, get_args

from catalog.features.acl.control import AccessControl, ServerGuard
from catalog.features.acl.requests import (
    AgentToken,
    Authorize,
    Bootstrap,
    ChangeAccess,
    Policies,
    Question,
    ResolveToken,
    Roles,
    SetAgentToken,
    Tokens,
    Verdict,
)
from catalog.features.acl.rules import Rule, RulesError
from catalog.features.acl.tables import (
    ACCESS_TABLES,
    AccessCommand,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    SetPolicy,
    SetRole,
    SetToken,
)
from catalog.features.acl.values import AccessRole, Identity, Policy, ResolvedToken, Token
from catalog.node.feature import Feature

ACL: Final[Feature] = Feature(
    "acl",
    ACCESS_TABLES,
    get_args(AccessCommand),
    [Tokens, Policies, Roles],
    requests=[ChangeAccess, Bootstrap, ResolveToken, Authorize, SetAgentToken],
    on_agent=[AccessControl],
    on_server=[ServerGuard],
)
"""The feature of access control."""

__all__ = [
    "ACL",
    "AccessRole",
    "AgentToken",
    "Authorize",
    "Bootstrap",
    "ChangeAccess",
    "DeletePolicy",
    "DeleteRole",
    "DeleteToken",
    "Identity",
    "Policies",
    "Policy",
    "Question",
    "ResolveToken",
    "ResolvedToken",
    "Roles",
    "Rule",
    "RulesError",
    "SetAgentToken",
    "SetPolicy",
    "SetRole",
    "SetToken",
    "Token",
    "Tokens",
    "Verdict",
]
