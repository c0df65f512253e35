"""CBOR encoding of calls and results, driven by the method's type annotations."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from functools import cache
from typing import Any, Final, get_type_hints

import cbor2
from attrs import frozen

import quorum
from catalog._cluster.rpc.offers import AgentCall, Offer, not_offered, offer_of
from catalog._cluster.validation import validate
from catalog.errors import ProtocolError
from quorumkit._net.strict_cbor import load_message

CALL_BYTES_MAX: Final = 2 << 20
RESULT_BYTES_MAX: Final = 64 << 20
FRAMING_BYTES: Final = 1024
"""The maximum overhead that a frame adds to its call or result."""


@frozen
class DeltaCodec:
    """Encodes the results of some methods as deltas. Both ends keep state for each connection."""

    new_encoder: Callable[[], Callable[[AgentCall, Any, dict[Hashable, Any]], bytes | None]]
    """An encoder takes the fields of a `Result`. It returns `None` for other methods' results."""
    new_decoder: Callable[[], Callable[[bytes], object]]


def encode_call(call: AgentCall) -> bytes:
    """Return the body of a call's frame; raise `ProtocolError` if it is too large."""
    serializers = _serializers(call.offer.method)
    arguments = {name: serializers[name].plain(value) for name, value in call.arguments.items()}
    return dumps([call.token, call.datacenter, arguments], CALL_BYTES_MAX)


def decode_call(name: str, body: bytes, offers: Mapping[str, Offer]) -> AgentCall:
    """Decode a call of the method `name`, and validate its arguments.

    Raises `ProtocolError` if the method is not in `offers`, or if the body is invalid.
    """
    offer = offers.get(name)
    if offer is None:
        raise not_offered(name)
    serializers = _serializers(offer.method)
    try:
        token, datacenter, plain_arguments = load_message(body)
        arguments = {
            parameter: serializers[parameter].typed(value)
            for parameter, value in plain_arguments.items()
        }
        validate(arguments)
        with_defaults = offer.bind(args=(), kwargs=arguments)
        return AgentCall(offer, with_defaults, str(token), str(datacenter))
    except Exception as error:
        raise ProtocolError(f"the call of {name} is not valid: {error!r:.300}") from error


def encode_result(offer: Offer, result: Any) -> bytes:
    """Return the body of a result's frame; raise `ProtocolError` if it is too large."""
    serializer = _serializers(offer.method)["return"]
    return dumps(serializer.plain(result), RESULT_BYTES_MAX)


def decode_result(offer: Offer, body: bytes) -> Any:
    """Decode the body of a result's frame; raise `ProtocolError` if it is invalid."""
    serializer = _serializers(offer.method)["return"]
    try:
        return serializer.typed(load_message(body))
    except Exception as error:
        raise ProtocolError(f"the result of {offer.name} is not valid: {error!r:.300}") from error


@cache
def _serializers(method: Callable[..., Any]) -> dict[str, quorum.Form]:
    """Return the serializer of each parameter by name, and that of the result as "return"."""
    hints = get_type_hints(method)
    parameters = offer_of(method).signature.parameters
    names = [*parameters, "return"]
    return {name: quorum.Form(hints.get(name, Any)) for name in names}


def dumps(plain: object, bytes_max: int) -> bytes:
    """Encode plain data as CBOR; raise `ProtocolError` if the result exceeds `bytes_max`."""
    data = cbor2.dumps(plain)
    if len(data) > bytes_max:
        raise ProtocolError(f"the message is {len(data)} bytes long; the limit is {bytes_max}")
    return data
