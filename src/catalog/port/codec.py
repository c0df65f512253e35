"""Calls and their results as CBOR. The annotations of the method give the types."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, Final, get_type_hints

import cbor2

import quorum
from catalog.errors import ProtocolError
from catalog.port.offers import AgentCall, Offer, not_offered
from catalog.unchecked import validate
from quorumkit.strict_cbor import options_for_values

CALL_BYTES_MAX: Final = 2 << 20
RESULT_BYTES_MAX: Final = 64 << 20
FRAMING_BYTES: Final = 1024
"""A frame may be so much larger than its call or its result."""


def encode_call(call: AgentCall) -> bytes:
    """Return the body of a call's frame; raise `ProtocolError` if it is too large."""
    forms = _forms(call.offer.method)
    arguments = {name: forms[name].plain(value) for name, value in call.arguments.items()}
    return _dumps([call.token, call.datacenter, arguments], CALL_BYTES_MAX)


def decode_call(name: str, body: bytes, offers: Mapping[str, Offer]) -> AgentCall:
    """Return a call with valid arguments, or raise `ProtocolError`."""
    if (offer := offers.get(name)) is None:
        raise not_offered(name)
    forms = _forms(offer.method)
    try:
        token, datacenter, plain = cbor2.loads(body, **options_for_values(len(body)))
        arguments = {key: forms[key].typed(value) for key, value in plain.items()}
        validate(arguments)
        return AgentCall(offer, offer.bind((), arguments), str(token), str(datacenter))
    except Exception as error:
        raise ProtocolError(f"the call of {name} is not valid: {error!r:.300}") from error


def encode_result(offer: Offer, result: object) -> bytes:
    """Return the body of a result's frame; raise `ProtocolError` if it is too large."""
    return _dumps(_forms(offer.method)["return"].plain(result), RESULT_BYTES_MAX)


def decode_result(offer: Offer, body: bytes) -> Any:
    """Return a result, or raise `ProtocolError`."""
    form = _forms(offer.method)["return"]
    try:
        return form.typed(cbor2.loads(body, **options_for_values(len(body))))
    except Exception as error:
        raise ProtocolError(f"the result of {offer.name} is not valid: {error!r:.300}") from error


@cache
def _forms(method: Callable[..., Any]) -> dict[str, quorum.Form]:
    hints, names = get_type_hints(method), method.__dict__["offer"].signature.parameters
    return {name: quorum.Form(hints.get(name, Any)) for name in (*names, "return")}


def _dumps(plain: object, bytes_max: int) -> bytes:
    data = cbor2.dumps(plain)
    if len(data) > bytes_max:
        raise ProtocolError(f"a message has {len(data)} bytes; the limit is {bytes_max}")
    return data
