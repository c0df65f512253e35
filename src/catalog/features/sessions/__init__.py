"""Sessions, which end with their TTL, their node or their checks.

It needs the feature for services, which has the nodes and the checks.
"""

from typing import Final

from catalog.features.sessions.renewal import Renewal
from catalog.features.sessions.table import (
    SESSION_TABLE,
    CreateSession,
    DestroySession,
    GetSession,
    RenewSession,
    Sessions,
)
from catalog.features.sessions.values import Behaviour, SessionRecord
from catalog.node.feature import Feature

SESSIONS: Final[Feature] = Feature(
    "sessions",
    tables=[SESSION_TABLE],
    commands=[CreateSession, DestroySession],
    queries=[Sessions, GetSession],
    requests=[RenewSession],
    on_server=[Renewal],
)
"""The feature of sessions."""

__all__ = [
    "SESSIONS",
    "SESSION_TABLE",
    "Behaviour",
    "CreateSession",
    "DestroySession",
    "GetSession",
    "RenewSession",
    "SessionRecord",
    "Sessions",
]
