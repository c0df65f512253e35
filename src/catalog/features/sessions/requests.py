"""The requests that read and renew sessions."""

from __future__ import annotations

from typing import Any

from attrs import field, frozen

from catalog.features.sessions.values import Session
from catalog.limits import (
    check_name,
    check_optional_name,
)
from catalog.rpc.needs import FILTERED, WRITE, Need
from catalog.rpc.request import Answerer, Request, request
from catalog.store.query import Read


@request(needs=FILTERED)
@frozen
class Sessions(Read[tuple[Session, ...]]):
    """Return all sessions, or those of one node."""

    node: str = field(default="", validator=check_optional_name)


@request(needs=FILTERED)
@frozen
class GetSession(Read[Session | None]):
    """Return a session."""

    session: str = field(validator=check_name)


def _needs_to_renew(request: RenewSession, facts: Any) -> tuple[Need, ...]:
    node = facts.session(request.session)
    return () if node is None else (Need("session", WRITE, node),)


@request(Answerer.LEADER, needs=_needs_to_renew)
@frozen
class RenewSession(Request[Session | None]):
    """Keep a session alive for another TTL; `None`: the session has ended.

    Only the leader can answer, because it counts the time.
    """

    session: str = field(validator=check_name)
