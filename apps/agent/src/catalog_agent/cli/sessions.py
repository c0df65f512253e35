"""`catalog session create | list | info | renew | destroy`."""

from __future__ import annotations

from cyclopts import App

from catalog.operator import AgentStatus
from catalog.parts import Behaviour, SessionRecord, Sessions
from catalog_agent.cli import plain
from catalog_agent.cli.connection import ANYWHERE, Anywhere
from catalog_agent.cli.output import Table
from catalog_agent.cli.parameters import Delay, Seconds, Stale, consistency
from catalog_agent.exit_status import Failure

HEADER = ("id", "node", "name", "ttl", "behaviour", "lock delay", "index")

session = App(name="session", help="Create, show, renew and destroy sessions.")


@session.command
async def create(
    *,
    node: str = "",
    name: str = "",
    ttl: Seconds | None = None,
    lock_delay: Delay = 15.0,
    behaviour: Behaviour = Behaviour.RELEASE,
    via: Anywhere = ANYWHERE,
) -> None:
    """Create a session and print its ID.

    Args:
        node: The node that the session is tied to. Default: the agent's node, or with a remote
            --dc, the server that responds there.
        name: A description.
        ttl: The session expires unless it is renewed within this time. Default: never.
        lock_delay: How long the session's keys stay locked after it is lost.
        behaviour: What happens to the session's keys when it is invalidated.

    """
    async with via.connect() as client:
        node = node or (await client.call(AgentStatus.info)).name
        created = await client.create_session(
            node, name=name, ttl=ttl, behaviour=behaviour, lock_delay=lock_delay
        )
    via.show({"id": created}, created)


@session.command(name="list")
async def list_sessions(*, node: str = "", stale: Stale = False, via: Anywhere = ANYWHERE) -> None:
    """List the sessions.

    Args:
        node: List only this node's sessions.

    """
    async with via.connect(filtered=True) as client:
        _show(via, *await client.sessions(node, consistency=consistency(stale=stale)))


@session.command
async def info(id: str, /, *, via: Anywhere = ANYWHERE) -> None:
    """Show a session."""
    async with via.connect() as client:
        _show(via, _require_session(id, (await client.read(Sessions.get, id)).value))


@session.command
async def renew(id: str, /, *, via: Anywhere = ANYWHERE) -> None:
    """Keep a session alive for another TTL."""
    async with via.connect() as client:
        _show(via, _require_session(id, await client.do(Sessions.renew, id)))


@session.command
async def destroy(id: str, /, *, via: Anywhere = ANYWHERE) -> None:
    """Destroy a session; a missing session is not an error."""
    async with via.connect() as client:
        index = await client.destroy_session(id)
    via.show({"id": id, "index": index}, f"session {id} has ended, as of index {index}")


def _require_session(id: str, found: SessionRecord | None) -> SessionRecord:
    if found is None:
        raise Failure(f"there is no session {id!r}: it has ended")
    return found


def _show(via: Anywhere, *sessions: SessionRecord) -> None:
    rows = [_row(session) for session in sessions]
    via.show([plain.session(session) for session in sessions], Table(HEADER, rows, "no sessions"))


def _row(record: SessionRecord) -> tuple[object, ...]:
    ttl = "-" if record.ttl is None else f"{record.ttl:g} s"
    delay = f"{record.lock_delay:g} s"
    name = record.name or "-"
    return (record.id, record.node, name, ttl, record.behaviour.value, delay, record.create_index)
