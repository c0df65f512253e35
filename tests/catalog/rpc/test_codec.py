"""Tests of the strict encoding and decoding of the catalog's values."""

from __future__ import annotations

from contextlib import suppress
from fractions import Fraction
from typing import Any, get_args

import cbor2
import pytest
from attrs import frozen
from hypothesis import given, settings
from hypothesis import strategies as st

from catalog.members import Role
from catalog.cluster.settings import SetAutopilotConfig
from catalog.config.autopilot import AutopilotConfig
from catalog.errors import ProtocolError
from catalog.extend import Delta, RowChange
from catalog.features.coordinates.table import SetCoordinates
from catalog.registry.coordinates import Coordinate
from catalog.features.kv.commands import Acquire, DeleteKey, ExpectIndex, PutKey, ReadKey, ReadTree
from catalog.registry.keys.values import KeyValue
from catalog.registry.services.checks import Check, HttpCheck, Status, TcpCheck, TtlCheck
from catalog.features.services.commands import RegisterCheck, RegisterService, SetNodeHealth
from catalog.registry.services.values import (
    CheckState,
    Instance,
    Node,
    NodeView,
    Service,
    ServiceAddress,
    View,
    Weights,
)
from catalog.features.sessions.table import CreateSession
from catalog.registry.sessions.values import Behaviour, SessionRecord
from catalog.rpc import codec as wire
from catalog.store.changes import ChangeKind
from catalog.store.command import Command, tag_of
from catalog.registry.transactions import Batch, Transaction
from catalog.store.write import encode
from quorum.objects.unions import tags_of
from tests.catalog.stores import SCHEMA, decode

NODE = Node("n1", "10.0.0.1", {"zone": "a"}, Role.SERVER, "dc2")
HEALTH = CheckState("serfHealth", Status.PASSING, "fine")
SERVICE = Service(
    "web",
    "w1",
    "10.1.1.1",
    80,
    ["blue"],
    {"v": "1"},
    [
        TtlCheck(5, deregister_critical_after=60),
        HttpCheck("http://10.1.1.1/", interval=1, timeout=0.5, id="up", success_before_passing=2),
        TcpCheck("[::1]:80"),
    ],
)
INSTANCE = Instance(NODE, SERVICE, HEALTH, (CheckState("up", Status.WARNING),), 3, 9)
PUT = {"type": "put-key", "key": "k", "value": b"", "flags": 0, "cas": None}

texts = st.text(st.characters(categories=("L", "N")), min_size=1, max_size=8)
nodes = st.builds(Node, texts, texts, st.dictionaries(texts, texts, max_size=2))
states = st.builds(CheckState, texts, st.sampled_from(Status), st.text(max_size=5))
indexes = st.integers(0, 2**63)
services = st.builds(
    Service,
    texts,
    id=texts,
    address=texts | st.just(""),
    port=st.integers(0, 65535),
    tags=st.lists(texts, max_size=2),
    meta=st.dictionaries(texts, texts, max_size=2),
    checks=st.lists(
        st.builds(TtlCheck, st.floats(0.01, 1e6)) | st.builds(HttpCheck, texts), max_size=3
    ),
    weights=st.builds(Weights, st.integers(0, 9), st.integers(0, 9)),
    tagged_addresses=st.dictionaries(
        texts, st.builds(ServiceAddress, texts, st.integers(0, 9)), max_size=2
    ),
    terminating=st.booleans(),
)
instances = st.builds(
    Instance,
    nodes,
    services,
    st.none() | states,
    st.lists(states, max_size=2).map(tuple),
    indexes,
    indexes,
)
operations = st.one_of(
    st.builds(RegisterService, texts, services),
    st.builds(SetNodeHealth, texts, st.sampled_from(Status), st.text(max_size=9)),
    st.builds(PutKey, texts, st.binary(max_size=9), cas=st.none() | indexes),
    st.builds(DeleteKey, texts),
    st.builds(Acquire, texts, st.binary(max_size=9), texts),
    st.builds(RegisterCheck, texts, states, texts | st.just("")),
    st.builds(
        CreateSession,
        st.builds(
            SessionRecord,
            texts,
            texts,
            behaviour=st.sampled_from(Behaviour),
            ttl=st.none() | st.floats(1, 86400),
            lock_delay=st.floats(0, 60),
            service_checks=st.lists(texts, max_size=2),
        ),
    ),
    st.builds(
        SetAutopilotConfig,
        st.builds(AutopilotConfig, interval=st.floats(1, 9), voters_min=st.integers(0, 9)),
        cas=st.none() | indexes,
    ),
    st.builds(
        SetCoordinates,
        st.lists(
            st.builds(
                Coordinate,
                texts,
                st.lists(st.floats(allow_nan=False, allow_infinity=False), max_size=3),
            ),
            min_size=1,
            max_size=2,
        ),
    ),
)
readings = st.builds(ReadKey, texts, st.booleans()) | st.builds(ReadTree, texts)
expectations = st.builds(ExpectIndex, texts, indexes)
transactions = st.builds(
    Transaction,
    st.lists(operations | readings | expectations, min_size=1, max_size=3),
)


@settings(deadline=None)
@given(
    st.one_of(
        operations,
        transactions,
        st.builds(Batch, st.lists(operations, min_size=1, max_size=3)),
    )
)
def test_commands_round_trip(command: Command[Any]) -> None:
    """Any command decodes to itself, and to the same bytes again."""
    payload = encode(command)

    assert command == decode(payload)
    assert payload == encode(decode(payload))


@settings(deadline=None)
@given(st.builds(View, indexes, texts, st.lists(instances, max_size=2).map(tuple)))
def test_views_round_trip(view: View) -> None:
    """Any view decodes to itself."""
    assert view == wire.loads(wire.dumps(view), View)


@pytest.mark.parametrize(
    "value",
    [
        SERVICE,
        INSTANCE,
        NodeView(NODE, None, 1, 2, (INSTANCE,)),
        Delta.of_changes(Instance, 1, 9, (RowChange(9, ChangeKind.REMOVED, INSTANCE),)),
        KeyValue("k", b"v", 1, 2, 3),
    ],
)
def test_model_values_round_trip(value: object) -> None:
    """Each value of the model decodes to itself by its own type."""
    assert value == wire.loads(wire.dumps(value), type(value))


def test_containers_of_values_round_trip() -> None:
    """A reader may ask for several values at once."""
    nodes = (NodeView(NODE, HEALTH, 1, 2),)
    kind = tuple[NodeView, ...]

    assert nodes == wire.loads(wire.dumps(nodes, kind), kind)


def test_equal_values_have_equal_bytes() -> None:
    """The order in which metadata was given leaves no trace."""
    one = Service("web", meta={"a": "1", "b": "2"})
    other = Service("web", meta={"b": "2", "a": "1"})

    assert wire.dumps(one) == wire.dumps(other)


def test_tags_are_frozen() -> None:
    """Tags are in people's logs: this list may grow, and must not otherwise change."""
    kinds = (*SCHEMA.commands.values(), Batch, Transaction)
    assert {kind.__name__: tag_of(kind) for kind in kinds} == {
        "RegisterNode": "register-node",
        "DeregisterNode": "deregister-node",
        "RegisterService": "register-service",
        "DeregisterService": "deregister-service",
        "RegisterCheck": "register-check",
        "DeregisterCheck": "deregister-check",
        "SetCheck": "set-check",
        "SetNodeHealth": "set-node-health",
        "PutKey": "put-key",
        "Acquire": "acquire",
        "Release": "release",
        "DeleteKey": "delete-key",
        "CreateSession": "create-session",
        "DestroySession": "destroy-session",
        "SetCoordinates": "set-coordinates",
        "SetAutopilotConfig": "set-autopilot-config",
        "RaiseVersions": "raise-versions",
        "AppendChunk": "append-chunk",
        "ExpireRow": "expire-row",
        "Batch": "batch",
        "Transaction": "transaction",
        "ReadKey": "read-key",
        "ReadTree": "read-tree",
        "ReadNode": "read-node",
        "ReadService": "read-service",
        "ReadCheck": "read-check",
        "ExpectIndex": "expect-index",
        "ExpectHolder": "expect-holder",
        "ExpectAbsent": "expect-absent",
        "SetPolicy": "set-policy",
        "SetRole": "set-role",
        "SetToken": "set-token",
        "DeletePolicy": "delete-policy",
        "DeleteRole": "delete-role",
        "DeleteToken": "delete-token",
        "BootstrapAccess": "bootstrap-access",
    }


@pytest.mark.parametrize(
    "plain",
    [
        1,
        [],
        "put-key",
        {},
        {"type": "nope"},
        {"type": []},
        {"type": "ttl", "ttl": 5.0},
        {**PUT, "key": 5},
        {**PUT, "key": b"k"},
        {**PUT, "key": ""},
        {**PUT, "value": "text"},
        {**PUT, "flags": True},
        {**PUT, "flags": "0"},
        {**PUT, "flags": 0.0},
        {**PUT, "flags": 2**70},
        {**PUT, "cas": False},
        {**PUT, "extra": 1},
        {"type": "put-key", "key": "k"},
        {"type": "delete-key", "key": "k", "recurse": 1},
        {"type": "set-check", "node": "n", "check_id": "c", "status": 1},
        {"type": "set-check", "node": "n", "check_id": "c", "status": "fine"},
        {"type": "batch", "commands": "abc"},
        {"type": "batch", "commands": {"0": PUT}},
        {"type": "batch", "commands": []},
        {"type": "batch", "commands": [{"type": "batch", "commands": [PUT]}]},
        {"type": "register-service", "node": "n", "service": {"name": "w", "tags": "ab"}},
        {"type": "register-service", "node": "n", "service": {"name": "w", "meta": {"k": 1}}},
        {"type": "register-service", "node": "n", "service": {"name": "w", "meta": [["k", "v"]]}},
        {"type": "register-service", "node": "n", "service": {"name": "w", "port": 70000}},
        {
            "type": "register-service",
            "node": "n",
            "service": {"name": "w", "checks": [{"ttl": "5"}]},
        },
    ],
)
def test_a_request_that_is_not_exactly_a_command_is_refused(plain: Any) -> None:
    """Wrong types, values, tags, fields and shapes all raise the same error."""
    with pytest.raises(ProtocolError):
        decode(cbor2.dumps(plain), validate=True)


@pytest.mark.parametrize(
    "command",
    [
        {**PUT, "key": ""},
        {**PUT, "flags": 2**63},
        {"type": "batch", "commands": [PUT] * 200},
        {"type": "register-service", "node": "n n", "service": {"name": "", "port": 70000}},
        {"type": "delete-key", "key": "k"},
    ],
)
def test_a_log_entry_is_read_whatever_the_limits_are_today(command: Any) -> None:
    """Values outside today's limits, and fields that did not exist yet, are no errors there."""
    assert encode(decode(cbor2.dumps(command)))


@pytest.mark.parametrize("plain", [{**PUT, "extra": 1}, {**PUT, "key": 5}, {"type": "put-key"}])
def test_a_log_entry_of_another_form_is_refused(plain: Any) -> None:
    """Unknown fields, other types and missing fields are errors in log entries, too."""
    with pytest.raises(ProtocolError):
        decode(cbor2.dumps(plain))


def test_the_example_of_a_put_is_valid() -> None:
    """The dict that the refusals above vary is itself a command."""
    assert PutKey("k", b"") == decode(cbor2.dumps(PUT))


@settings(deadline=None)
@given(st.binary(max_size=64))
def test_random_bytes_raise_only_protocol_error(noise: bytes) -> None:
    """No bytes make the decoder raise anything else."""
    with suppress(ProtocolError):
        decode(noise)


@settings(deadline=None)
@given(st.data())
def test_damage_gives_the_one_error_or_another_command(data: st.DataObject) -> None:
    """A flipped byte is either noticed or makes some other valid command; it never crashes."""
    payload = bytearray(encode(RegisterService("n1", SERVICE)))
    at = data.draw(st.integers(0, len(payload) - 1))
    payload[at] ^= data.draw(st.integers(1, 255))
    try:
        command = decode(bytes(payload), validate=True)
    except ProtocolError:
        return

    assert command == decode(encode(command))


def test_bytes_after_a_command_are_refused() -> None:
    """An entry is one command and nothing else."""
    with pytest.raises(ProtocolError, match="1 extra bytes"):
        decode(encode(DeleteKey("k")) + b"\0")


def test_too_big_to_send_is_refused() -> None:
    """A command over the limit is not made: nothing was sent, and the error says so."""
    big = Batch([PutKey(str(n), bytes(500_000)) for n in range(3)])

    with pytest.raises(ProtocolError, match="the limit is"):
        encode(big)


def test_too_big_to_read_is_refused() -> None:
    """Bytes over the limit are not even looked at."""
    with pytest.raises(ProtocolError, match="the limit is 8"):
        wire.loads(bytes(9), int, bytes_max=8)


def test_text_that_is_not_unicode_is_refused() -> None:
    """A lone surrogate has no UTF-8; the caller learns it before anything is sent."""
    with pytest.raises(ProtocolError, match="cannot encode"):
        encode(PutKey("\ud800", b""))


def test_equal_views_are_decoded_once():
    """Readers of an unchanged service share one object."""
    data = wire.dumps(View(9, "web", (INSTANCE,)))

    assert wire.loads(data, View) is wire.loads(data, View)


def test_the_caches_of_encodings_are_limited_in_bytes():
    """A very large value is not kept at all."""
    cache = wire.Cache()
    for number in range(100):
        cache.add(number, None, wire.CACHE_BYTES_MAX // 10)
        assert len(cache) <= 10
    cache.add("large", None, wire.CACHE_BYTES_MAX)

    assert "large" not in cache


@frozen
class Card:
    """A member of a union."""

    type: str
    watts: float = 0.0


@frozen
class Disk:
    """Another member."""

    size: int


@pytest.mark.parametrize("value", [Card("h100"), Disk(1), None])
def test_any_union_of_attrs_classes_is_tagged(value):
    """The codec needs no list of them, and a field may be named `type`."""
    kind = Card | Disk | None

    assert value == wire.loads(wire.dumps(value, kind), kind, validate=True)


def test_an_int_stays_one_where_a_float_is_declared():
    """Python accepts it there."""
    assert int is type(wire.loads(wire.dumps(Card("h100", 700)), Card, validate=True).watts)


def test_checks_are_told_apart_as_in_earlier_releases():
    """Their encodings are in people's logs: a new class must not become a twin of an old one."""
    assert {"=TcpCheck", "=UdpCheck", "=GrpcCheck"} >= set(tags_of(get_args(Check)).values())


@pytest.mark.parametrize(
    ("plain", "kind"),
    [
        (2**5000, int),
        (Fraction(1, 3), Any),
        ({1, 2}, frozenset[int]),
        (dict.fromkeys(range(20_000), 0), dict[int, int]),
        ("ab", list[str]),
        ({"a": 1}, frozenset[str]),
    ],
    ids=["large integer", "fraction", "set", "many keys", "text", "map"],
)
def test_a_request_keeps_its_limits_with_all_types(plain, kind):
    """Each would be slow to decode, or would be converted."""
    with pytest.raises(ProtocolError):
        wire.loads(cbor2.dumps(plain), kind, validate=True)
