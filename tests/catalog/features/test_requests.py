"""Requests and answers on the wire."""

from __future__ import annotations

from math import inf

import pytest

from catalog.cluster.operator import (
    AddServer,
    GetAutopilotConfig,
    Health,
    HealthReport,
    Peer,
    Peers,
    PeersReport,
    RemovePeer,
    ServerHealth,
    TransferLeadership,
)
from catalog.members import (
    AgentDetails,
    AgentInfo,
    ChangeKeyring,
    ForceLeave,
    Info,
    InspectAgent,
    InspectCluster,
    JoinGossip,
    KeyAction,
    KeysReport,
    Leave,
    Member,
    MemberHealth,
    Members,
    Metrics,
    Ready,
    Reload,
    Role,
)
from catalog.config.autopilot import ActiveAutopilotConfig, AutopilotConfig
from catalog.errors import ProtocolError
from catalog.extend import Access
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
from catalog.features.acl.tables import SetToken
from catalog.registry.access.values import AccessRole, Identity, Policy, ResolvedToken, Token
from catalog.features.coordinates.batches import UpdateCoordinate
from catalog.features.coordinates.table import Coordinates
from catalog.registry.coordinates import Coordinate
from catalog.features.kv.commands import PutKey
from catalog.features.kv.queries import Get, IsDelayed, Items, Keys
from catalog.registry.keys.values import KeyValue
from catalog.features.local.requests import (
    Deregister,
    DeregisterLocalCheck,
    Drain,
    Heartbeat,
    Hold,
    LocalCheck,
    LocalChecks,
    LocalService,
    LocalServices,
    Maintain,
    Register,
    RegisterLocalCheck,
    Report,
)
from catalog.registry.services.checks import Status, TtlCheck
from catalog.features.services.queries import (
    Checks,
    GetNode,
    GossipServices,
    Lookup,
    Nodes,
    Services,
)
from catalog.registry.services.values import (
    CheckState,
    Node,
    NodeCheck,
    NodeView,
    Service,
    View,
)
from catalog.features.sessions.table import GetSession, RenewSession, Sessions
from catalog.registry.sessions.values import SessionRecord
from catalog.rpc.codec import dumps, loads
from catalog.needs import WRITE, Need
from catalog.rpc.request import Consistency, Request
from catalog.store.command import Applied, Refusal
from catalog.store.leases import RenewRow, RenewRows
from catalog.store.query import Reply
from catalog.store.snapshot_requests import OpenSnapshot, ReadSnapshot, RestoreChunk, SnapshotMark
from catalog.store.write import Write
from catalog.store.write_groups import Writes
from catalog.wan.requests import Datacenter, Datacenters, ForceLeaveWan, JoinWan, WanServer
from catalog.watch.feed import Delta
from catalog.watch.requests import Tables, TableSummary, Watch, WatchBatch, WatchMany, WatchUpdate
from quorum.machine.session_requests import command_request
from rumor.core.coordinates import ORIGIN
from tests.catalog.standard import REQUESTS

UUID = "11111111-2222-3333-4444-555555555555"
POLICY = Policy(UUID, "ops", '{"operator": "read"}')
ROLE = AccessRole(UUID, "admins", policies=["ops"])
TOKEN = Token(UUID, "secret", roles=["admins"], identities=[Identity("node", "n", ("dc1",))])
NODE = Node("n", "h")
WEB = Service("web", checks=[TtlCheck(5)])
STATE = CheckState("c", Status.WARNING, "slow")
SESSION = SessionRecord("s", "n", ttl=10)
KEY = KeyValue("k", b"v", 1, 2, 3, 4, "s")
STALE = Consistency.STALE
COORDINATE = Coordinate("n", (0.0, 1.0))
MEMBER = Member("n", "h:1", Role.CLIENT, "dc1", MemberHealth.LEFT, {"a": "b"})
HEALTH = ServerHealth("s", "h:1", "alive", True, True, False, True, 1.0, None, 7, None)

EXAMPLES = [
    (Write(PutKey("k", b"v", cas=3)), Applied(4, Refusal.CONFLICT, "no")),
    (Writes((Write(PutKey("k", b"v")).entry,), (command_request(1, 1, 1, b""),)), None),
    (RenewRow("sessions", "s"), True),
    (RenewRows("client", {"workers": {"w1": 1}}), (1,)),
    (RenewSession("s"), SESSION),
    (RenewSession("s"), None),
    (
        Lookup("web", False, "t", consistency=STALE, after=3, wait=5.0, near="n"),
        Reply(View(3, "web", ()), 3, 1.5),
    ),
    (Tables(), (TableSummary("backends", "proxy", 2, ("site",)),)),
    (Watch("keys"), WatchUpdate(Delta.of_rows(KeyValue, 3, (KEY,)), inf, "e")),
    (
        WatchMany("id", added=((1, Watch("services", "service", "web", 3)),), cancelled=(2,)),
        WatchBatch(
            ((1, WatchUpdate(Delta.of_changes(KeyValue, 3, 4, ()), 0.0, "e")),),
            age=0.0,
            held=1.0,
            failed=((2, "denied", "no"),),
        ),
    ),
    (Services(node_meta={"a": "b"}), Reply({"web": ("a", "b")}, 7)),
    (Nodes(instances=False), Reply((NodeView(NODE, None, 1, 2),), 7)),
    (GetNode("n"), Reply(None, 0, known_leader=False)),
    (Checks(Status.WARNING), Reply((NodeCheck(NODE, None, STATE),), 7)),
    (Get("k"), Reply(KEY, 3)),
    (Get("k", max_stale=5), Reply(None, 3)),
    (Keys("k", separator="/"), Reply(("k1", "k2"), 3)),
    (Items("k"), Reply((KEY,), 3)),
    (IsDelayed("k"), Reply(True, 3)),
    (Sessions("n"), Reply((SESSION,), 3)),
    (GetSession("s"), Reply(SESSION, 3)),
    (Coordinates(), Reply((COORDINATE,), 3)),
    (Register(WEB, keep=False), 7),
    (Drain("web", False), 7),
    (Lookup("web", max_age=5.0), Reply(View(1, "web", ()), 1, 2.0, cached=True)),
    (Deregister("web"), 8),
    (Hold("web", "1"), None),
    (RegisterLocalCheck(TtlCheck(5, id="c"), "web"), 9),
    (DeregisterLocalCheck("c"), 9),
    (Heartbeat("web"), None),
    (Report("c", Status.WARNING, "slow"), None),
    (Maintain("web", True, "new disk"), 9),
    (GossipServices(), Reply(("web",), 7)),
    (LocalServices(), (WEB,)),
    (LocalService("web", WEB, wait=5.0), WEB),
    (LocalService("web"), None),
    (LocalChecks(), (LocalCheck(STATE, TtlCheck(5), WEB), LocalCheck(STATE, None, None))),
    (Members(), (MEMBER,)),
    (Info(), AgentInfo("n", Role.SERVER, "h:1", "dc1", "c", "1", term=3, peers={"n": "h:1"})),
    (InspectAgent(), AgentDetails(AgentInfo("n", Role.CLIENT, "h:1", "dc1", "c", "1"), MEMBER)),
    (InspectCluster(), AgentInfo("n", Role.CLIENT, "h:1", "dc1", "c", "1")),
    (Leave(), None),
    (ForceLeave("n"), None),
    (JoinGossip(("h:1", "h:2")), 2),
    (Reload(), ("log_level is debug",)),
    (Metrics(), "# HELP"),
    (ChangeKeyring(KeyAction.USE, bytes(32), True), KeysReport(3, {"a": 3}, {"a": 2}, ("n",))),
    (AddServer("s", {"kv": 1}), None),
    (Ready(), "its vote does not count yet"),
    (Peers(STALE), PeersReport(7, (Peer("s", "h:1", True, False),))),
    (RemovePeer("s"), 8),
    (TransferLeadership("s"), "s"),
    (Health(), HealthReport(True, 1, 1, (HEALTH,))),
    (GetAutopilotConfig(), ActiveAutopilotConfig(AutopilotConfig(interval=5), 3, 4)),
    (OpenSnapshot(), SnapshotMark("token", 7, 100, b"digest")),
    (ReadSnapshot("token", 5), b"chunk"),
    (RestoreChunk("id", 1, b"chunk", b"digest"), Applied(7)),
    (UpdateCoordinate(COORDINATE), None),
    (Datacenters(), (Datacenter("dc1", 0.0, (WanServer(MEMBER, ORIGIN),)),)),
    (JoinWan(("h:1",)), 1),
    (ForceLeaveWan("s.dc1"), None),
    (Tokens(UUID), Reply((TOKEN,), 3, filtered=True)),
    (Policies("ops"), Reply((POLICY,), 3)),
    (Roles("admins"), Reply((ROLE,), 3)),
    (ChangeAccess(SetToken(TOKEN, cas=0)), Applied(7)),
    (Bootstrap("secret"), TOKEN),
    (ResolveToken(valid_in="dc2", acl_token="secret"), ResolvedToken(TOKEN, (POLICY,), (ROLE,))),
    (Authorize((Question("key", Access.LIST, "a"),)), (Verdict(False, "denied"),)),
    (SetAgentToken(AgentToken.DNS, "secret"), None),
]


@pytest.mark.parametrize(("request_", "answer"), EXAMPLES)
def test_requests_and_answers_round_trip(request_, answer):
    """Each is decoded by its own type."""
    assert request_ == loads(dumps(request_), type(request_))
    assert answer == loads(dumps(answer, request_.RESULT), request_.RESULT)


def test_every_request_has_a_name_and_an_example():
    """This ensures that the tests here cover every request."""
    assert set(REQUESTS) == {type(request) for request, _ in EXAMPLES}


def test_few_requests_may_not_be_repeated():
    """Registrations are compared with the catalog first, and reads change nothing."""
    assert {
        ChangeAccess,
        Bootstrap,
        Write,
        Writes,
        RestoreChunk,
        RemovePeer,
        TransferLeadership,
        Leave,
        Hold,  # its sender must learn of a lost connection
    } == {one for one in REQUESTS if not one.REPEATABLE}


@pytest.mark.parametrize(
    ("kind", "arguments"),
    [
        (Lookup, {"name": "a\n"}),
        (Lookup, {"name": "web", "wait": 0}),
        (Register, {"service": "web"}),
        (Get, {"key": ""}),
        (Get, {"key": "k", "after": -1}),
        (Checks, {"status": "passing"}),
    ],
)
def test_constructors_refuse_invalid_values(kind, arguments):
    """The error comes before anything is sent."""
    with pytest.raises((TypeError, ValueError)):
        kind(**arguments)


def test_malformed_requests_are_refused():
    """A request with another type or an extra field is invalid."""
    with pytest.raises(ProtocolError):
        loads(dumps(Get("k")), Lookup)


def test_a_blocking_query_for_a_local_service_gets_its_full_wait():
    """Its timeout includes the requested wait; without a comparison it returns at once."""
    assert 60.0 == LocalService("web", WEB, wait=60.0).wait_seconds
    assert 0.0 == LocalService("web", wait=60.0).wait_seconds


def test_a_request_that_declares_nothing_needs_write_access_to_its_feature():
    """The default is closed."""
    assert Request().parts(None) == ((Request(), (Need("feature", WRITE),)),)


def test_a_request_without_a_token_is_encoded_as_before_there_were_tokens():
    """Log entries and older agents thus remain compatible."""
    assert b"acl_token" not in dumps(Get("k"))
    assert b"acl_token" in dumps(Get("k", acl_token="secret"))


def test_secrets_are_not_shown_in_logs():
    """A request may be printed, its token may not."""
    one = ChangeAccess(SetToken(TOKEN), acl_token="another secret")

    assert "secret" not in repr(one).replace("HIDDEN", "")
