"""Every request with the permissions that it needs, and the data to try them on.

The permissions are taken from Consul's documentation and docs/registries/access-control.md, not
from the code.

`key:write:ka` is one permission, and `ka*` stands for all names that begin with `ka`. A space means
"and", and `|` means "or". `OPEN` requests work even with an unknown token.
"""

from __future__ import annotations

from typing import Any

from catalog import Node, Service, Status, TtlCheck
from catalog.cluster.operator import (
    AddServer,
    GetAutopilotConfig,
    Health,
    Peers,
    RemovePeer,
    TransferLeadership,
)
from catalog.members import (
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
    Ready,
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
from catalog.registry.coordinates import Coordinate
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
from catalog.features.services import CheckState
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
from catalog.features.sessions import Behaviour
from catalog.features.sessions.table import (
    CreateSession,
    DestroySession,
    GetSession,
    RenewSession,
    Sessions,
)
from catalog.registry.sessions.values import SessionRecord
from catalog.rpc.request import Request
from catalog.store.command import Command
from catalog.store.leases import RenewRow, RenewRows
from catalog.store.snapshot_requests import OpenSnapshot, ReadSnapshot, RestoreChunk
from catalog.wan.requests import Datacenters, ForceLeaveWan, JoinWan
from catalog.watch.requests import Tables, Watch, WatchMany

OPEN = "open"
ID, OTHER = (f"{digit * 8}-0000-4000-8000-000000000000" for digit in "12")
ANONYMOUS = "00000000-0000-0000-0000-000000000002"

NAMES = {
    "key": ("ka", "ka/inner/1", "kb"),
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
SESSION = SessionRecord(ID, "node-x", "name-of-session", Behaviour.RELEASE, None, 0, ())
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
    "operator:write": [SetAutopilotConfig(AutopilotConfig())],
}  # fmt: skip

REQUESTS: dict[str, list[Request[Any]]] = {
    OPEN: [Info(), Peers(), Datacenters(), AddServer("s9"), Ready(), Bootstrap()],
    "": [
        Members(), Lookup("sv-a"), Lookup("sv-ab", max_age=60), Services(), Nodes(),
        GossipServices(), Tables(),
        Nodes(after=1), GetNode("node-x"), Checks(), Keys(), Items(), Sessions(),
        Keys("ka/", separator="/"), GetSession(ID),
        Coordinates(), LocalServices(), LocalChecks(), ResolveToken(),
        Authorize(()),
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
    "node:write:node-x": [UpdateCoordinate(PLACE)],
    "session:write:node-x": [RenewSession(ID)],
    "feature:write:sessions": [RenewRow("sessions", ID), RenewRows("c", {"sessions": {ID: 1}})],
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

DISRUPTIVE = ("Leave(",)
"""Requests that are only sent when they must be denied."""
UNREPEATABLE = ("Bootstrap(",)
"""Requests that are always denied, because the cluster has a management token."""
