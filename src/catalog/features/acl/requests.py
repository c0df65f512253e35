"""Requests about access control: tokens, policies, roles, and what a token may do.

Servers answer them from the replicated state. In a data centre that uses the tokens of another one
(`AccessConfig.primary_datacenter`), they forward them there.
"""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, Final

from attrs import field, frozen
from attrs.validators import instance_of

from catalog.features.acl.tables import AccessCommand, AccessTables
from catalog.features.acl.values import AccessRole, Policy, ResolvedToken, Token
from catalog.limits import check_name, check_optional_name, check_text
from catalog.rpc.needs import OPEN, READ, WRITE, Access, Need, need
from catalog.rpc.request import Answerer, Request, request
from catalog.store.command import Applied
from catalog.store.query import QueryRequest

if TYPE_CHECKING:
    from catalog.store.content import Store

QUESTIONS_MAX: Final = 64
"""Questions in one `Authorize`, as in Consul."""


@request(needs=need("acl", READ))
@frozen
class Tokens(QueryRequest[tuple[Token, ...]]):
    """Return all tokens, or one; secrets are hidden from readers that may not write tokens."""

    accessor: str = field(default="", validator=check_optional_name)

    def run(self, db: Store) -> tuple[Token, ...]:
        """See `Query.run`."""
        return AccessTables(db).tokens(self.accessor)


@request(needs=need("acl", READ))
@frozen
class Policies(QueryRequest[tuple[Policy, ...]]):
    """Return all policies, or the one with an ID or name."""

    policy: str = field(default="", validator=check_optional_name)

    def run(self, db: Store) -> tuple[Policy, ...]:
        """See `Query.run`."""
        return AccessTables(db).policies(self.policy)


@request(needs=need("acl", READ))
@frozen
class Roles(QueryRequest[tuple[AccessRole, ...]]):
    """Return all roles, or the one with an ID or name."""

    role: str = field(default="", validator=check_optional_name)

    def run(self, db: Store) -> tuple[AccessRole, ...]:
        """See `Query.run`."""
        return AccessTables(db).roles(self.role)


@request(Answerer.LEADER, repeatable=False, needs=need("acl", WRITE))
@frozen
class ChangeAccess(Request[Applied]):
    """Change a token, a policy or a role. The result may be a refusal: see `Applied.ok`."""

    command: AccessCommand


@request(Answerer.LEADER, repeatable=False, needs=OPEN)
@frozen
class Bootstrap(Request[Token]):
    """Create the first token, which may do everything.

    `PermissionDenied` if there was one: the message says how to reset this.
    """

    secret: str = field(default="", repr=False, validator=check_optional_name)
    """Empty: the leader chooses one."""


def _needs_of_others(one: ResolveToken | Authorize, _node: object) -> tuple[Need, ...]:
    return (Need("acl", READ),) if one.accessor else ()


@request(needs=_needs_of_others)
@frozen
class ResolveToken(Request[ResolvedToken]):
    """Return the token with which the request is sent, or another one, with all its policies.

    `TokenNotFound` if there is none.
    """

    accessor: str = field(default="", validator=check_optional_name)
    valid_in: str = field(default="", validator=check_optional_name)
    """The data centre whose policies are wanted; empty: that of the server."""


@frozen
class Question:
    """A permission to check for a token."""

    resource: str = field(validator=check_name)
    access: Access = field(validator=instance_of(Access))
    name: str = field(default="", validator=check_text)


@frozen
class Verdict:
    """The answer to a `Question`."""

    allowed: bool
    reason: str
    """The rule and the policy that decide, for people."""


@request(needs=_needs_of_others)
@frozen
class Authorize(Request[tuple[Verdict, ...]]):
    """Return what the token with which the request is sent may do, or another one, and why."""

    questions: tuple[Question, ...] = field()
    accessor: str = field(default="", validator=check_optional_name)
    valid_in: str = field(default="", validator=check_optional_name)
    """See `ResolveToken.valid_in`."""

    @questions.validator
    def _check_questions(self, _: object, value: tuple[Question, ...]) -> None:
        if len(value) > QUESTIONS_MAX:
            raise ValueError(f"{len(value)} questions; at most {QUESTIONS_MAX} are answered")


class AgentToken(enum.Enum):
    """The purposes for which an agent has tokens of its own."""

    DEFAULT = "default"
    """The token for users of the agent's HTTP and DNS interfaces who present no token."""
    AGENT = "agent"
    """The token for the agent's own node and coordinate. It takes precedence over the default."""
    DNS = "dns"
    """The token for DNS queries. It takes precedence over the default token."""
    RECOVERY = "agent_recovery"
    """Known to this agent only: it may change this agent, also while no server responds."""
    REPLICATION = "replication"
    """Stored for Consul's clients, and not used."""
    SERVICES = "config_file_service_registration"
    """The token for the services in the configuration file. It takes precedence over the default
    token."""


@request(Answerer.AGENT, needs=need("agent", WRITE))
@frozen
class SetAgentToken(Request[None]):
    """Give the agent a token of its own, which it keeps in its data directory."""

    purpose: AgentToken = field(validator=instance_of(AgentToken))
    secret: str = field(repr=False, validator=check_optional_name)
    """Empty: none."""
