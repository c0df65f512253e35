"""The `rumor` records of an agent: one for each instance, and one with the checks of its node."""

from __future__ import annotations

from functools import cache
from typing import Any, Final

import cbor2
from attrs import frozen

import quorum
from catalog._cluster.validation import validate
from catalog._registry.services.checks import Status
from catalog._registry.services.values import CheckState, Service
from quorumkit._net.strict_cbor import load_message

PREFIX: Final = "s/"
"""The key of an instance's record is this prefix and the service's ID. The prefix alone is the
key of the node's checks."""


@frozen
class Published:
    """The value of a record; the service lacks the definitions of checks, which may be secret."""

    service: Service | None = None
    """`None` for the node."""
    checks: tuple[CheckState, ...] = ()

    def encode(self) -> bytes:
        """Return the record's bytes. Defaults are omitted, so that most records fit in a packet."""
        fields = _serializer().plain(self)
        defaults = _serializer().plain(_DEFAULTS)
        service = fields["service"]
        if service is not None:
            service = _non_default_fields(service, defaults["service"])
        (check_defaults,) = defaults["checks"]
        checks = [_non_default_fields(check, check_defaults) for check in fields["checks"]]
        return cbor2.dumps({"service": service, "checks": checks})

    @staticmethod
    def decode(data: bytes) -> Published:
        """Return the value of a record; raise `ValueError` if it is invalid."""
        try:
            value: Published = _serializer().typed(load_message(data))
            validate(value)
        except Exception as error:  # noqa: BLE001 - the bytes come from another machine
            raise ValueError(f"{error!r:.200}") from None
        return value


_DEFAULTS: Final = Published(Service("?"), (CheckState("?", Status.PASSING),))
"""A record whose optional fields have their defaults. The required fields hold placeholders."""
_REQUIRED_FIELDS: Final = {"id", "name", "status"}
"""The fields that have no fixed default."""


def _non_default_fields(fields: dict[str, Any], defaults: dict[str, Any]) -> dict[str, Any]:
    return {
        name: value
        for name, value in fields.items()
        if name in _REQUIRED_FIELDS or value != defaults[name]
    }


@cache
def _serializer() -> quorum.Form:
    return quorum.Form(Published)
