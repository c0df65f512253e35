"""Calls of offered methods, and their results, on the wire."""

from __future__ import annotations

from contextlib import suppress

import cbor2
import pytest
from hypothesis import given
from hypothesis import strategies as st

from catalog._cluster.rpc import codec
from catalog._cluster.rpc.offers import call_of
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.checks import HttpCheck, TtlCheck
from catalog._registry.services.values import Service
from catalog.errors import ProtocolError
from catalog.testing import open_cluster
from tests.catalog.cluster.rpc.sample_api import SampleApi

WEB = Service("web", tags=["a"], meta={"k": "v"}, checks=[TtlCheck(5), HttpCheck("http://x/")])
CALL = call_of(SampleApi.echo, (b"data", WEB), {}, "the secret", "dc2")


def decoded(body: bytes):
    """Return the call in a body."""
    return codec.decode_call("SampleApi.echo", body, {"SampleApi.echo": CALL.offer})


@pytest.fixture
async def offers(autojump_clock):
    """All methods that a standard agent offers, by name."""
    async with open_cluster(servers=1, clients=0) as cluster:
        return cluster.nodes["s1"].node.offers.by_name


def test_requests_and_answers_round_trip():
    """A call keeps its token and its data centre."""
    assert CALL == decoded(codec.encode_call(CALL))
    assert b"x" == codec.decode_result(CALL.offer, codec.encode_result(CALL.offer, b"x"))


async def test_every_offered_method_has_types_that_can_be_sent(offers, autojump_clock):
    """Otherwise it would work only in the agent's own process."""
    for offer in offers.values():
        assert {*offer.signature.parameters, "return"} == codec._serializers(offer.method).keys()


async def test_only_the_listed_requests_are_not_idempotent(offers, autojump_clock):
    """Registrations are compared with the catalog first, and reads change nothing."""
    assert {
        "AccessServer.bootstrap",
        "AgentControl.leave",
        "Operator.remove_peer",
        "Operator.transfer_leadership",
        "Registrar.hold",  # its caller must learn of a lost connection
        "Relay.begin",  # its caller must make a late duplicate void
        "Relay.report",  # likewise
    } == {name for name, offer in offers.items() if not offer.repeatable}


@pytest.mark.parametrize(
    "arguments",
    [{}, {"data": "text"}, {"data": b"", "more": 1}, {"data": b"", "service": "web"}, [b""]],
)
def test_malformed_requests_are_refused(arguments):
    """An argument is missing, unknown, or of another type."""
    with pytest.raises(ProtocolError, match="is not valid"):
        decoded(cbor2.dumps(["", "", arguments]))


def test_an_agent_runs_the_validators_of_the_arguments():
    """A client that skips them cannot get an invalid value in."""
    call = call_of(SampleApi.echo, (b"", evolve_unchecked(WEB, port=70_000)), {})
    with pytest.raises(ProtocolError, match="port must be"):
        decoded(codec.encode_call(call))


def test_tags_are_refused_before_they_are_decoded():
    """Some take long to decode. The tag used here is harmless: it only marks data as CBOR."""
    with pytest.raises(ProtocolError, match="tag"):
        decoded(bytes.fromhex("d9d9f7") + codec.encode_call(CALL))


@given(st.binary())
def test_random_bytes_raise_only_protocol_error(data):
    with suppress(ProtocolError):
        decoded(data)
    with suppress(ProtocolError):
        codec.decode_result(CALL.offer, data)


def test_an_oversized_message_is_refused(monkeypatch):
    """The caller gets an error instead of a broken connection."""
    monkeypatch.setattr(codec, "RESULT_BYTES_MAX", 10)
    with pytest.raises(ProtocolError, match="the limit is 10"):
        codec.encode_result(CALL.offer, bytes(10))


def test_secrets_are_not_shown_in_logs():
    """A call may be printed, its token may not."""
    assert "the secret" not in repr(CALL)


async def test_only_the_listed_agent_requests_can_be_forwarded(offers, autojump_clock):
    """A new method stays in its data centre unless its declaration says otherwise."""
    assert {
        "AgentStatus.info",
        "AgentStatus.inspect_cluster",
        "HomeRoute.diagnose",
        "Membership.change_keys",
        "Membership.members",
        "Membership.versions",
        "Subscribers.follow",
        "Wan.change_keys",
    } == {
        name
        for name, offer in offers.items()
        if offer.any_datacenter and not name.startswith(("AccessServer.", "Lookups.", "Operator."))
    }


def test_equal_values_have_equal_bytes():
    """The order in which metadata was given leaves no trace."""
    services = (Service("web", meta=dict.fromkeys(keys, "")) for keys in ("ab", "ba"))
    assert 1 == len(
        {codec.encode_call(call_of(SampleApi.echo, (b"", service), {})) for service in services}
    )


@given(st.data())
def test_a_corrupted_message_decodes_or_raises_protocol_error(data):
    """A flipped byte is either noticed or makes some other valid call."""
    body = bytearray(codec.encode_call(CALL))
    body[data.draw(st.integers(0, len(body) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        call = decoded(bytes(body))
    except ProtocolError:
        return
    assert call == decoded(codec.encode_call(call))


@pytest.mark.parametrize(
    "change",
    [
        {"port": 2**5000},
        {"tags": {"a", "b"}},
        {"meta": dict.fromkeys(range(20_000), 0)},
    ],
    ids=["large integer", "set", "many keys"],
)
def test_a_request_keeps_its_limits_with_all_types(change):
    """Each would be slow to decode."""
    plain = cbor2.loads(codec.encode_call(CALL))
    plain[2]["service"] |= change
    with pytest.raises(ProtocolError):
        decoded(cbor2.dumps(plain))
