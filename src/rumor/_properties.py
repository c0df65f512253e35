"""Properties that other threads can read directly, because each is replaced atomically."""

from __future__ import annotations

from quorumkit._bridge.callers import C, Facade
from quorumkit._bridge.portal import Ended
from rumor._core.messages import Address, Coordinate, Name
from rumor._errors import AgentClosed
from rumor._trio.agent import Agent
from rumor._trio.polls import IncomingQuery


class AgentProperties(Facade[C, Agent]):
    """The properties of `rumor.Agent`."""

    @property
    def name(self) -> Name:
        """The name of this member."""
        return self.inner.name

    @property
    def address(self) -> Address:
        """The address at which others reach this member."""
        return self.inner.address

    @property
    def coordinate(self) -> Coordinate:
        """The network coordinate of this member."""
        return self.inner.coordinate


class IncomingQueryProperties(Facade[C, IncomingQuery]):
    """The properties of `rumor.IncomingQuery`."""

    @property
    def origin(self) -> Name:
        """The member that sent the query."""
        return self.inner.origin

    @property
    def name(self) -> str:
        """The name of the query."""
        return self.inner.name

    @property
    def payload(self) -> bytes:
        """The query's payload."""
        return self.inner.payload


def make_error(error: Ended) -> AgentClosed:
    """Return the error for a call to an agent whose context manager has exited."""
    return AgentClosed(str(error))
