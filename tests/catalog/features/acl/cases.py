"""Every request and HTTP endpoint with the permissions that it needs, and the data to try them on.

The permissions are taken from Consul's documentation and docs/access-control.md, not from the code.
`key:write:ka` is one permission, and `ka*` stands for all names that begin with `ka`. A space means
"and", and `|` means "or". `OPEN` requests work even with an unknown token.
"""

from __future__ import annotations

from typing import Any

from catalog import Behaviour, CheckState, Node, Service, Status, TtlCheck
from catalog.cluster.operator import (
    AddServer,
    GetAutopilotConfig,
    Health,
    Peers,
    RemovePeer,
    TransferLeadership,
)
from catalog.cluster.requests import (
    ChangeKeyring,
    ForceLeave,
    Info,
    InspectAgent,
    InspectCluster,
    JoinGossip,
    KeyAction,
    Leave,
    Members,
    Metrics,
    Reload,
)
from catalog.cluster.settings import SetAutopilotConfig
from catalog.config.autopilot import AutopilotConfig
from catalog.features.acl.requests import (
    AgentToken,
    Authorize,
    Bootstrap,
    ChangeAccess,
    Policies,
    ResolveToken,
    Roles,
    SetAgentToken,
    Tokens,
)
from catalog.features.acl.tables import DeleteRole
from catalog.features.coordinates.batches import UpdateCoordinate
from catalog.features.coordinates.table import Coordinates, SetCoordinates
from catalog.features.coordinates.values import Coordinate
from catalog.features.kv.commands import (
    Acquire,
    DeleteKey,
    ExpectAbsent,
    ExpectHolder,
    ExpectIndex,
    PutKey,
    ReadKey,
    ReadTree,
    Release,
)
from catalog.features.kv.queries import Get, IsDelayed, Items, Keys
from catalog.features.local.requests import (
    Deregister,
    DeregisterLocalCheck,
    Drain,
    Heartbeat,
    LocalChecks,
    LocalService,
    LocalServices,
    Maintain,
    Register,
    RegisterLocalCheck,
    Report,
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
from catalog.features.services.queries import (
    Checks,
    GetNode,
    GossipServices,
    Lookup,
    Nodes,
    Services,
)
from catalog.features.sessions.table import (
    CreateSession,
    DestroySession,
    GetSession,
    RenewSession,
    Sessions,
)
from catalog.features.sessions.values import Session
from catalog.rpc.request import Request
from catalog.store.command import Command
from catalog.store.snapshot_requests import OpenSnapshot, ReadSnapshot, RestoreChunk
from catalog.wan.requests import Datacenters, ForceLeaveWan, JoinWan
from catalog.watch.requests import Watch, WatchMany
from catalog_agent.features.events.requests import Events, FireEvent
from catalog_agent.features.history.requests import (
    History,
    InstancesAt,
    LockHolders,
    Overview,
    ReportAgent,
)
from catalog_agent.features.queries.requests import (
    ExecuteQuery,
    ExplainQuery,
    GetQuery,
    Queries,
    RunQuery,
)
from catalog_agent.features.queries.table import DeleteQuery, SetQuery
from catalog_agent.features.queries.values import PreparedQuery, QueryService

OPEN = "open"
ID, OTHER = (f"{digit * 8}-0000-4000-8000-000000000000" for digit in "12")
ANONYMOUS = "00000000-0000-0000-0000-000000000002"

NAMES = {
    "key": ("ka", "ka/inner/1", "kb", "intentions/db/web"),
    "service": ("sv-a", "sv-ab", "sv-local"),
    "node": ("n1", "node-x", "node-xy"),
    "session": ("n1", "node-x"),
    "agent": ("n1",),
    "event": ("ev",),
    "query": ("qa",),
}
"""Rules are about these names, and about their prefixes."""

NODE = Node("node-x", "10.7.0.1")
SERVICE = Service("sv-a", "one", port=1, tags=["tag-of-a"], meta={"m": "instance-one"})
CHECK = CheckState("own", Status.PASSING, "output-of-one")
PLACE = Coordinate("node-x", (0.0,) * 8)
SESSION = Session(ID, "node-x", "name-of-session", Behaviour.RELEASE, None, 0, ())
QUERY = PreparedQuery(ID, QueryService("sv-a"), "qa")
LOCAL = Service("sv-local", "mine", checks=[TtlCheck(600, id="ttl", notes="note-of-ttl")])
DATA: list[Command[Any]] = [
    *(PutKey(key, f"value{number}".encode()) for number, key in enumerate(NAMES["key"])),
    RegisterNode(NODE),
    RegisterNode(Node("node-xy", "10.7.0.2")),
    RegisterService("node-x", SERVICE),
    RegisterService("node-xy", Service("sv-ab", "two", meta={"m": "instance-two"})),
    RegisterCheck("node-x", CHECK, "one"),
    RegisterCheck("node-x", CheckState("disk", Status.PASSING, "output-of-disk")),
    SetCoordinates((PLACE,)),
    CreateSession(SESSION),
    Acquire("kb", b"value2", ID),
    SetQuery(QUERY),
    SetQuery(PreparedQuery(OTHER, QueryService("absent"), "qa-token", token="root")),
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
    "tag-of-a": "service:read:sv-a",
    "instance-one": ONE,
    "output-of-one": ONE,
    "instance-two": "service:read:sv-ab node:read:node-xy",
    "output-of-disk": "node:read:node-x",
    "note-of-ttl": "service:read:sv-local",
    "name-of-session": "session:read:node-x",
    "qa-token": "query:read:qa-token",
    "event-payload": "event:read:ev",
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
    "node:write:node-x": [
        RegisterNode(Node("node-x", "10.8.0.1")), DeregisterNode("node-x"),
        SetNodeHealth("node-x", Status.WARNING, ""), SetCoordinates((PLACE,)),
        DeregisterCheck("node-x", "disk"), SetCheck("node-x", "disk", Status.WARNING, "")],
    "service:write:sv-a": [RegisterCheck("node-x", CHECK, "one"),
                           SetCheck("node-x", "own", Status.WARNING, "")],
    "service:write:sv-a node:write:node-x": [RegisterCheck("node-x", CHECK)],
    "service:write:sv-a service:write:new": [RegisterService("node-x", Service("new", "one"))],
    REMOVE_ONE: [DeregisterService("node-x", "one"), DeregisterCheck("node-x", "own")],
    "session:write:node-x": [CreateSession(SESSION), DestroySession(ID)],
    "query:write:qa": [SetQuery(QUERY), DeleteQuery(ID)],
    "query:write:qa service:read:new": [SetQuery(PreparedQuery(ID, QueryService("new")))],
    "operator:write": [SetAutopilotConfig(AutopilotConfig())],
}  # fmt: skip

REQUESTS: dict[str, list[Request[Any]]] = {
    OPEN: [Info(), Peers(), Datacenters(), AddServer("s9", "other"), Bootstrap()],
    "": [
        Members(), Lookup("sv-a"), Lookup("sv-ab", max_age=60), Services(), Nodes(),
        GossipServices(),
        Nodes(after=1), GetNode("node-x"), Checks(), Keys(), Items(), Sessions(),
        Keys("ka/", separator="/"), GetSession(ID), Queries(), ExecuteQuery("qa"),
        ExecuteQuery("qa-token"), ExplainQuery("qa-token"), RunQuery(QUERY.service),
        Coordinates(), LocalServices(), LocalChecks(), Events(), ResolveToken(),
        Authorize(()), History(), InstancesAt(2**42), Overview(), LockHolders(),
    ],
    "key:read:ka": [Get("ka"), Get("ka", after=1)],
    "key:write:ka": [IsDelayed("ka")],
    "key:read:ka*": [Watch("keys", "prefix", "ka", None),
                     WatchMany("a", 1, ((1, Watch("keys", "prefix", "ka", None)),))],
    "service:read:sv-a node:read:*": [Watch("services", "service", "sv-a"),
        WatchMany("b", 1, ((1, Watch("services", "service", "sv-a")),))],
    "service:read:sv-local": [LocalService("mine")],
    "service:write:sv-local": [
        Register(LOCAL), Drain("mine"), Heartbeat("mine"), Report("ttl"),
        Maintain("mine"), RegisterLocalCheck(TtlCheck(600, id="more"), "mine"),
        DeregisterLocalCheck("ttl")],
    "service:write:sv-local service:write:new": [Register(Service("new", "mine"))],
    REMOVE_MINE: [Deregister("mine")],
    "node:write:n1": [Maintain(), RegisterLocalCheck(TtlCheck(600, id="node"))],
    "node:write:node-x": [UpdateCoordinate(PLACE), ReportAgent("node-x", 1)],
    "session:write:node-x": [RenewSession(ID)],
    "query:read:qa": [GetQuery(ID)],
    "event:write:ev": [FireEvent("ev")],
    "agent:read:n1": [Metrics(), InspectAgent()],
    "agent:write:n1": [Leave(), Reload(), JoinGossip(("127.0.0.1:1",)),
                       SetAgentToken(AgentToken.REPLICATION, "x")],
    "operator:read": [Health(), GetAutopilotConfig(), InspectCluster()],
    "operator:write": [RemovePeer("s9"), TransferLeadership("s9"), ForceLeave("s9"),
                       JoinWan(("127.0.0.1:1",)), ForceLeaveWan("s9.dc1")],
    "keyring:read": [ChangeKeyring()],
    "keyring:write": [ChangeKeyring(KeyAction.ROTATE, bytes(32))],
    "acl:read": [Tokens(), Policies(), Roles(), ResolveToken(ANONYMOUS),
                 Authorize((), ANONYMOUS)],
    "acl:write": [ChangeAccess(DeleteRole(ID)), OpenSnapshot(), ReadSnapshot("x", 0),
                  RestoreChunk("x", 5, b"")],
}  # fmt: skip

INTENTION = '{"SourceName":"web","DestinationName":"db","Action":"deny"}'
PAIR = "?source=web&destination=db"
KEY = '{"Key":"AAAAAAAAAAAAAAAAAAAAAA=="}'
ENDPOINTS = {
    OPEN: """GET status/leader; GET status/peers; GET catalog/datacenters; GET agent/version;
        GET coordinate/datacenters; GET agent/members?wan; PUT acl/bootstrap""",
    "": f"""GET kv/?recurse; GET kv/ka/?keys&separator=/; GET session/info/{ID}; GET session/list;
        GET session/node/node-x; GET catalog/nodes; GET catalog/services; GET catalog/service/sv-a;
        GET catalog/connect/sv-a; GET catalog/node/node-x; GET catalog/node-services/node-x;
        GET health/service/sv-a; GET health/service/sv-ab?cached; GET health/checks/sv-a;
        GET health/node/node-x; GET health/state/any?index=1; GET agent/members; GET agent/services;
        GET agent/checks; GET agent/health/service/name/sv-local; GET event/list; GET query;
        GET query/qa/execute; GET query/qa-token/explain;
        GET coordinate/nodes; GET coordinate/node/node-x; GET acl/token/self; GET acl/replication;
        POST acl/login; POST internal/acl/authorize []; GET connect/intentions;
        GET overview; GET history; GET history/instances?at=2100-01-01T00:00:00Z; GET locks;
        GET instances; GET instances?service=sv-a;
        GET connect/intentions/match?by=source&name=web; GET connect/intentions/{ID};
        PUT connect/intentions/{ID} {INTENTION}; DELETE connect/intentions/{ID};
        PUT txn [{{"KV":{{"Verb":"get-tree","Key":"k"}}}}]""",
    "key:read:ka": "GET kv/ka; GET kv/ka?raw&stale",
    "key:write:ka": f"""PUT kv/ka; PUT kv/ka?acquire={ID}; DELETE kv/ka;
        PUT txn [{{"KV":{{"Verb":"delete","Key":"ka"}}}}]""",
    "key:write:ka*": 'DELETE kv/ka?recurse; PUT txn [{"KV":{"Verb":"delete-tree","Key":"ka"}}]',
    "key:read:intentions/db/web": f"""GET connect/intentions/exact{PAIR};
        GET connect/intentions/check{PAIR}""",
    "key:write:intentions/db/web": f"""PUT connect/intentions/exact{PAIR} {{"Action":"deny"}};
        DELETE connect/intentions/exact{PAIR};
        POST connect/intentions {INTENTION}""",
    "session:write:n1": "PUT session/create",
    "session:write:node-x": f"PUT session/renew/{ID}; PUT session/destroy/{ID}",
    "node:write:node-x": """PUT catalog/register {"Node":"node-x","Address":"10.8.0.1"};
        PUT catalog/deregister {"Node":"node-x"};
        PUT coordinate/update {"Node":"node-x","Coord":{"Vec":[0,0,0,0,0,0,0,0]}}""",
    "node:write:node-x service:write:new": """
        PUT catalog/register {"Node":"node-x","Address":"10.8.0.1","Service":{"Service":"new"}}""",
    REMOVE_ONE: 'PUT catalog/deregister {"Node":"node-x","ServiceID":"one"}',
    "service:read:sv-local": "GET agent/service/mine; GET agent/health/service/id/mine",
    "service:write:sv-local": """PUT agent/service/register {"Name":"sv-local","ID":"mine"};
        PUT agent/service/maintenance/mine?enable=true; PUT agent/check/deregister/ttl;
        PUT agent/check/register {"Name":"more","TTL":"600s","ServiceID":"mine"};
        PUT agent/check/pass/ttl; PUT agent/check/warn/ttl; PUT agent/check/fail/ttl;
        PUT agent/check/update/ttl {"Status":"passing"}""",
    REMOVE_MINE: "PUT agent/service/deregister/mine",
    "node:write:n1": "PUT agent/maintenance?enable=true",
    "event:write:ev": "PUT event/fire/ev",
    "query:read:qa": f"GET query/{ID}",
    "query:write:qa": f"""POST query {{"Name":"qa","Service":{{"Service":"x"}}}};
        PUT query/{ID} {{"Name":"qa","Service":{{"Service":"x"}}}}; DELETE query/{ID}""",
    "agent:read:n1": """GET agent/self; GET agent/metrics; GET agent/metrics?format=prometheus;
        GET agent/monitor""",
    "agent:write:n1": """PUT agent/join/127.0.0.1:1; PUT agent/leave; PUT agent/reload;
        PUT agent/token/replication {}""",
    "operator:read": """GET agent/host; GET operator/raft/configuration; GET operator/usage;
        GET operator/autopilot/configuration; GET operator/autopilot/health;
        GET operator/autopilot/state""",
    "operator:write": """PUT agent/force-leave/s9; DELETE operator/raft/peer?id=n1;
        POST operator/raft/transfer-leader; PUT operator/autopilot/configuration {}""",
    "keyring:read": "GET operator/keyring",
    "keyring:write": ";".join(f"{one} operator/keyring {KEY}" for one in ("POST", "PUT", "DELETE")),
    "acl:read": f"""GET acl/tokens; GET acl/token/{ANONYMOUS}; GET acl/policies; GET acl/roles;
        GET acl/policy/{ID}; GET acl/role/{ID}; GET acl/templated-policies; PUT snapshot;
        GET acl/templated-policy/name/builtin/node;
        POST acl/templated-policy/preview/builtin/node""",
    "acl:write": f"""GET snapshot; PUT acl/token; PUT acl/token/{ANONYMOUS};
        PUT acl/token/{ANONYMOUS}/clone; DELETE acl/token/{ID}; PUT acl/policy {{"Name":"p"}};
        PUT acl/policy/{OTHER} {{"Name":"kept"}}; DELETE acl/policy/{ID}; DELETE acl/role/{ID};
        PUT acl/role {{"Name":"r"}}; PUT acl/role/{OTHER} {{"Name":"kept"}}""",
}
"""Method, path and body of requests, separated by semicolons."""

DISRUPTIVE = ("Leave(", "PUT agent/leave", "GET agent/monitor")
"""Requests that are only sent when they must be denied."""
UNREPEATABLE = ("Bootstrap(", "PUT acl/bootstrap")
"""Requests that are always denied, because the cluster has a management token."""

DNS = {
    "sv-a.service.consul A": ONE,
    "SV-A.service.consul SRV": ONE,
    "_sv-a._tag-of-a.service.consul SRV": ONE,
    "qa.query.consul A": ONE,
    "node-x.node.consul ANY": "node:read:node-x",
    "2.0.7.10.in-addr.arpa PTR": "node:read:node-xy",
}
