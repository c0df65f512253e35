"""Every call with the permissions that it needs, and the data to try them on.

The permissions are taken from Consul's documentation and docs/registries/access-control.md, not
from the code.

`key:write:ka` is one permission, and `ka*` stands for all names that begin with `ka`. A space means
"and", and `|` means "or". `OPEN` calls work even with an unknown token, and
`NOBODY` has those that no token permits.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import asdict, evolve, frozen

from catalog import Node, Service, Status, TtlCheck
from catalog._agent.access.agent_tokens import AgentToken, AgentTokens
from catalog._agent.access.server import AccessServer
from catalog._agent.control import AgentControl
from catalog._agent.home_route import HomeRoute
from catalog._agent.local.registrar import Registrar
from catalog._agent.lookups import Lookups
from catalog._agent.relay import Relay
from catalog._agent.subscribers import Subscribers
from catalog._agent.wan.route import Wan
from catalog._calls.read_options import ReadOptions
from catalog._cluster.agent_info import KeyAction
from catalog._cluster.callers import Access
from catalog._cluster.config.autopilot import AutopilotConfig
from catalog._cluster.membership import Membership
from catalog._cluster.operator import Operator
from catalog._cluster.status import AgentStatus
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import AccessRole, AccessRows, Enforcement, Mode, Policy, Token
from catalog._registry.base import BaseRegistry
from catalog._registry.coordinates import Coordinate, Coordinates
from catalog._registry.indexes import Indexes
from catalog._registry.kept_instance import Renewal, Report
from catalog._registry.kept_rows import Holder, Holders
from catalog._registry.kept_services import KeptServices
from catalog._registry.keys.part import Keys
from catalog._registry.services.part import Services
from catalog._registry.services.values import CheckState
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import Behaviour, SessionRecord
from catalog._registry.settings import Settings
from catalog._registry.standard import Registry
from catalog._registry.steps import (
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
from catalog._registry.table_listing import TableListing
from catalog._registry.transactions import Transactions
from quorum._objects.commands import command_or_none


@frozen
class Case:
    """One call of the replicated class or of an agent."""

    method: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]

    def __str__(self) -> str:
        return f"{self.method.__qualname__}{(*self.args, *self.kwargs.items())}"

    async def send(self, catalog: Any) -> Any:
        """Make the call with a catalog; for the class also with a part of a client of quorum."""
        how = (
            "call"
            if hasattr(self.method, "offer")
            else "do"
            if command_or_none(self.method)
            else "read"
        )
        return await getattr(catalog, how)(self.method, *self.args, **self.kwargs)


def case(method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Case:
    return Case(method, args, kwargs)


def command_of(step: Any) -> Case:
    """Return the command that a step of a transaction stands for."""
    part, name = step.CALLS.split(".")
    return Case(getattr(type(getattr(Registry(), part)), name), (), asdict(step, recurse=False))


OPEN, NOBODY = "open", "nobody"
ID, OTHER = (f"{digit * 8}-0000-4000-8000-000000000000" for digit in "12")
ANONYMOUS = "00000000-0000-0000-0000-000000000002"

NAMES = {
    "key": ("ka", "ka/inner/1", "kb"),
    "service": ("sv-a", "sv-ab", "sv-local", "sv-kept"),
    "node": ("n1", "node-x", "node-xy"),
    "session": ("n1", "node-x", "no-agent"),
    "agent": ("n1",),
    "event": ("ev",),
    "query": ("qa",),
}
"""Rules are about these names, and about their prefixes."""

NODE = Node("node-x", "10.7.0.1")
SERVICE = Service("sv-a", "one", port=1, tags=["tag-of-a"], meta={"m": "instance-one"})
CHECK = CheckState("own", Status.PASSING, "output-of-one")
PLACE = Coordinate("node-x", (0.0,) * 8)
SESSION = SessionRecord(ID, "node-x", "name-of-session", Behaviour.RELEASE, None, 0, ())
LOCAL = Service("sv-local", "mine", checks=[TtlCheck(600, id="ttl", notes="note-of-ttl")])
KEPT = Service("sv-kept", "three", "10.7.0.3", meta={"m": "instance-three"})
KEPT_KEY = "at-10.7.0.3/three"
RENEWAL = Renewal(KEPT_KEY, "", 0, Status.PASSING, "")
DETACHED = SessionRecord(OTHER, "no-agent", ttl=600, node_checks=())
DATA: list[Any] = [
    *(PutKey(key, f"value{number}".encode()) for number, key in enumerate(NAMES["key"])),
    RegisterNode(NODE),
    RegisterNode(Node("node-xy", "10.7.0.2")),
    RegisterService("node-x", SERVICE),
    RegisterService("node-xy", Service("sv-ab", "two", meta={"m": "instance-two"})),
    RegisterCheck("node-x", CHECK, "one"),
    RegisterCheck("node-x", CheckState("disk", Status.PASSING, "output-of-disk")),
    CreateSession(SESSION),
    Acquire("kb", b"value2", ID),
]
ONE = "service:read:sv-a node:read:node-x"
MARKS = {
    **{f"value{number}": f"key:read:{key}" for number, key in enumerate(NAMES["key"])},
    "inner": "key:read:ka/inner/1",
    "10.7.0.1": "node:read:node-x",
    "10.7.0.2": "node:read:node-xy",
    "node-xy": "node:read:node-xy",
    "sv-ab": "service:read:sv-ab",
    "sv-local": "service:read:sv-local",
    "sv-kept": "service:read:sv-kept",
    "instance-three": "service:read:sv-kept node:read:at-10.7.0.3",
    KEPT_KEY: "service:read:sv-kept",
    "tag-of-a": "service:read:sv-a",
    "instance-one": ONE,
    "output-of-one": ONE,
    "instance-two": "service:read:sv-ab node:read:node-xy",
    "output-of-disk": "node:read:node-x",
    "note-of-ttl": "service:read:sv-local",
    "name-of-session": "session:read:node-x",
    "'root'": "acl:write",
    '"root"': "acl:write",
}
"""Texts in the data, and the permissions without which no response may contain them."""

REMOVE_ONE = "service:write:sv-a|node:write:node-x"
REMOVE_MINE = "service:write:sv-local|node:write:n1"
STEPS: dict[str, list[Any]] = {
    "": [ReadKey("ka"), ReadTree(), ReadNode("node-x"), ReadService("node-x", "one"),
         ReadCheck("node-x", "own"), RegisterNode(NODE)],
    "key:read:ka": [ExpectIndex("ka", 1), ExpectHolder("ka", ID), ExpectAbsent("ka")],
    "key:write:ka": [PutKey("ka", b""), DeleteKey("ka"), Acquire("ka", b"", ID),
                     Release("ka", b"", ID)],
    "key:write:ka*": [DeleteKey("ka", recurse=True)],
    "node:write:node-x": [RegisterNode(Node("node-x", "10.8.0.1")), DeregisterNode("node-x"),
                          DeregisterCheck("node-x", "disk")],
    "service:write:sv-a": [RegisterCheck("node-x", CHECK, "one")],
    "service:write:sv-a node:write:node-x": [RegisterCheck("node-x", CHECK)],
    "service:write:sv-a service:write:new": [RegisterService("node-x", Service("new", "one"))],
    REMOVE_ONE: [DeregisterService("node-x", "one"), DeregisterCheck("node-x", "own")],
    "session:write:node-x": [CreateSession(SESSION), DestroySession(ID)],
}  # fmt: skip

WAITING = ReadOptions(after=1, wait=0.01)
CALLS: dict[str, list[Case]] = {
    OPEN: [case(AgentStatus.info), case(AgentStatus.ready), case(Operator.peers),
           case(Wan.datacenters), case(AgentControl.servers), case(HomeRoute.diagnose),
           case(Tokens.enforcement), case(AccessServer.replication),
           case(AgentStatus.library_versions), case(Tokens.gossip_services),
           # The replica checks these, and a denial is the answer "nothing was done".
           case(Relay.begin, Service("relayed", address="10.7.0.4"), "dc1", Holder("relayed")),
           case(Relay.report, KEPT_KEY, Report(), "owner", 1),
           case(Relay.renew, [RENEWAL], [ID], 0.0)],
    NOBODY: [
        case(AccessServer.bootstrap), case(Tokens.mode), case(Tokens.export),
        case(Tokens.set_mode, None), case(Tokens.set_mode, Mode(Access.WRITE, "dc1")),
        case(Tokens.check_bootstrap, None), case(Tokens.bootstrap, Token(ID, "x"), 1),
        case(Tokens.mirror, AccessRows({}, {OTHER: None}, {})),
        case(Tokens.set_gossip_services, ("*",)),
        case(Tokens.note_cluster, "own", "x"), case(Registrar.withdraw, "mine", "1")],
    "": [
        case(Membership.versions),
        case(Membership.members), case(Lookups.lookup, "sv-a"), case(Lookups.services),
        case(Lookups.lookup, "sv-ab", ReadOptions(max_age=60)), case(Lookups.nodes),
        case(Lookups.gossip_services), case(Lookups.nodes, WAITING), case(Lookups.node, "node-x"),
        case(Subscribers.follow, "sv-a", 0, 1), case(Lookups.may_discover, "sv-a"),
        case(Lookups.checks), case(Services.lookup, "sv-a"), case(Services.names),
        case(Services.nodes), case(Services.node, "node-x"), case(Services.checks),
        case(Keys.names), case(Keys.items), case(Keys.names, "ka/", separator="/"),
        case(Sessions.all), case(Sessions.get, ID), case(Coordinates.find),
        case(Registrar.services), case(Registrar.checks), case(Tokens.resolve),
        case(Tokens.inspect), case(Indexes.latest), case(Indexes.is_unknown, 1),
        case(Holders.find, ID), case(TableListing.tables), case(TableListing.rows, "workers"),
        case(Transactions.denials, (ReadKey("ka"),)),
        case(Transactions.read, (ReadTree(), ReadNode("node-x"), ReadService("node-x", "one"))),
        case(Holders.exists, ID), case(KeptServices.find, "three"),
        case(KeptServices.list_overrides), case(Registrar.list_overrides)],
    "key:read:ka": [case(Keys.get, "ka")],
    "key:write:ka": [case(Keys.is_delayed, "ka")],
    "key:read:ka*": [case(Keys.tree, "ka")],
    "service:read:sv-local": [case(Registrar.service, "mine"), case(Registrar.health, "sv-local")],
    "service:write:sv-local": [
        case(Registrar.register, LOCAL), case(Registrar.claim, LOCAL),
        case(Registrar.drain, "mine"),
        case(Registrar.heartbeat, "mine"), case(Registrar.report, "ttl"),
        case(Registrar.maintain, "mine"), case(Registrar.hold, "mine", "1"),
        case(Registrar.register_check, TtlCheck(600, id="more"), "mine"),
        case(Registrar.deregister_check, "ttl")],
    "service:write:sv-local service:write:new": [
        case(Registrar.register, Service("new", "mine")),
        case(Registrar.claim, Service("new", "mine"))],
    "service:write:sv-kept": [
        case(KeptServices.register, KEPT, "dc1", Holder(OTHER), None),
        case(KeptServices.heartbeat, KEPT_KEY, Report()), case(KeptServices.deregister, KEPT_KEY),
        case(KeptServices.begin, KEPT, "dc1", Holder(OTHER)),
        case(KeptServices.renew_all, [RENEWAL]), case(KeptServices.maintain, KEPT_KEY, None),
        case(KeptServices.drain, KEPT_KEY, terminating=False)],
    "service:write:sv-kept service:write:new": [
        case(KeptServices.register, evolve(KEPT, name="new"), "dc1", None, None)],
    "session:write:no-agent": [case(Sessions.create_detached, DETACHED)],
    REMOVE_MINE: [case(Registrar.deregister, "mine")],
    "node:write:n1": [case(Registrar.maintain),
                      case(Registrar.register_check, TtlCheck(600, id="node"))],
    "node:write:node-x": [
        case(Coordinates.update, (PLACE,)), case(Services.register_agent, NODE),
        case(Services.set_node_health, "node-x", Status.WARNING),
        case(Services.set_check, "node-x", "disk", Status.WARNING),
        case(Services.sync, "node-x", None, ())],
    "service:write:sv-a": [case(Services.set_check, "node-x", "own", Status.WARNING),
                           case(Services.sync, "node-x", SERVICE, (CHECK,))],
    "session:write:node-x": [case(Sessions.renew, ID)],
    "agent:read:n1": [case(AgentControl.metrics), case(AgentStatus.inspect)],
    "agent:write:n1": [case(AgentControl.leave), case(AgentControl.reload),
                       case(Membership.join_gossip, ("127.0.0.1:1",)),
                       case(AgentTokens.set, AgentToken.REPLICATION, "x")],
    "operator:read": [case(Operator.health), case(Operator.library_version),
                      case(Operator.autopilot_config),
                      case(Settings.autopilot), case(AgentStatus.inspect_cluster)],
    "operator:write": [
        case(Operator.remove_peer, "s9"), case(Operator.transfer_leadership, "s9"),
        case(Membership.force_leave, "s9"), case(Wan.join, ("127.0.0.1:1",)),
        case(Wan.force_leave, "s9.dc1"), case(Settings.set_autopilot, AutopilotConfig())],
    "keyring:read": [case(Membership.change_keys), case(Wan.change_keys)],
    "keyring:write": [case(Membership.change_keys, KeyAction.ROTATE, bytes(32)),
                      case(Services.agent_names)],
    "node:read:node-x": [case(Coordinates.find, "node-x")],
    "acl:read": [case(Tokens.tokens), case(Tokens.policies), case(Tokens.roles),
                 case(Tokens.resolve, ANONYMOUS), case(Tokens.inspect, ANONYMOUS)],
    "acl:write": [
        case(Tokens.set_token, Token(ID, "x")), case(Tokens.delete_token, ID),
        case(Tokens.set_policy, Policy(ID, "new")), case(Tokens.delete_policy, ID),
        case(Tokens.set_role, AccessRole(ID, "new")), case(Tokens.delete_role, ID),
        case(Tokens.set_enforcement, Enforcement()), case(Tokens.accept_primary),
        case(Holders.renew, ID), case(Holders.release, ID),  # there is no such hold
        case(Holders.renew_all, [ID]), case(KeptServices.count_leases),
        case(BaseRegistry.check_operator),
        case(Services.read_node, "node-x"),
        case(Services.read_instance, "node-x", "one"), case(Services.read_check, "node-x", "own")],
}  # fmt: skip

FOR_SERVERS = [
    case(AccessServer.export),
    case(AccessServer.difference, {}),
    case(Operator.admit, "s9", "registry", checks_tokens=True),
    case(AgentStatus.commands),
    case(AgentStatus.why_excluded, "s9"),
]
"""Calls that need no token, but the certificate of a server."""

DISRUPTIVE = (
    "AgentControl.leave(", "Registrar.hold(", "Services.read_",
    "Tokens.set_enforcement(",
)  # fmt: skip
"""Calls that are only made when they must be denied: they end something, wait, or do not filter."""
