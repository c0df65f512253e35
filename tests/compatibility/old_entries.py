"""Log entries that servers no longer write, but still apply, because stored logs contain them."""

from typing import Any

import cbor2

from quorum._objects.replicated_object import START_CALL_NUMBERING, Replicated
from quorum._values.active_schema import encode_schemas

NUMBERING_ENTRY = cbor2.dumps([START_CALL_NUMBERING, {}])
"""Only starts call numbering."""


def schema_entry(machine: Replicated[Any], *, numbering: bool = False) -> bytes:
    """Encode an entry that records the machine's schemas, and optionally starts call numbering."""
    name = START_CALL_NUMBERING if numbering else ""
    return cbor2.dumps([name, {}, encode_schemas(machine.schemas)])
