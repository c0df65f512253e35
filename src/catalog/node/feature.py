"""Features: everything that a registry adds to the kernel.

    GPUS = Feature("gpus", [WORKERS], [Offer, Claim], [Workers], on_leader=[remove_failed])

A feature is a value. Most features only declare tables, commands and queries. A feature that has
tasks or state of its own on each node also declares parts, which the node constructs when it opens.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any

from attrs import field, frozen
from attrs.validators import ge

from catalog.errors import ConfigError
from catalog.limits import check_name
from catalog.node.part import Part
from catalog.rpc.request import Request
from catalog.store.command import Command
from catalog.store.content import BaseTable
from catalog.store.query import Query, request_class
from catalog.store.table import Table
from quorum.machine.code_identity import identity_of

if TYPE_CHECKING:
    from catalog.node.running import RunningNode
    from catalog.node.server import LeaderWork, RunningServer


@frozen(eq=False)
class Feature:
    """Tables, commands, queries and tasks that belong together; pass it to `open_node`.

    All servers of a cluster need the same features. Other members need the features whose requests
    they pass on.
    """

    name: str = field(validator=check_name)
    """Identifies the feature among servers, and in the rules of access control; no `,` or `:`."""
    tables: Sequence[BaseTable[Any, Any]] = ()
    commands: Sequence[type[Command[Any]]] = ()
    queries: Sequence[type[Query[Any]]] = ()
    version: int = field(default=1, kw_only=True, validator=ge(1))
    """The highest version that this code supports; only a change of behaviour needs a new one.
    See `Store.version`."""
    requests: Sequence[type[Request[Any]]] = field(default=(), kw_only=True)
    """Further requests, which the feature's parts answer."""
    on_agent: Sequence[Callable[[RunningNode], Part]] = field(default=(), kw_only=True)
    """The constructors of the parts that run on every member."""
    on_server: Sequence[Callable[[RunningServer], Part]] = field(default=(), kw_only=True)
    """The constructors of the parts that run on each server, once it takes part in Raft."""
    on_leader: Sequence[LeaderWork] = field(default=(), kw_only=True)
    """Work for the leader. Each function runs after an election, after changes of the members,
    after the restore of a backup, and when a release becomes active. It returns the seconds
    until it is due anyway, or `None`. After an error it is repeated. It begins only when the
    leader's tables have all acknowledged writes, and is cancelled when the leadership ends."""

    def __attrs_post_init__(self) -> None:
        if "," in self.name or ":" in self.name:  # they separate features and versions in gossip
            raise ConfigError(f"the name of a feature cannot contain ',' or ':': {self.name!r}")
        rows = [table.row for table in self.tables if isinstance(table, Table)]
        identity_of([*self.commands, *rows])  # read their files at the import


def requests_of(
    kernel: Iterable[type[Request[Any]]], features: Sequence[Feature]
) -> tuple[type[Request[Any]], ...]:
    """Return the types of the requests of the kernel and of these features.

    Raises:
        ConfigError: two features, or two requests, have the same name.

    """
    names = [feature.name for feature in features]
    if twice := sorted({name for name in names if names.count(name) > 1}):
        raise ConfigError(f"two features are named {twice[0]!r}: pass each feature once")
    declared = (
        kind for one in features for kind in (*map(request_class, one.queries), *one.requests)
    )
    by_name: dict[str, type[Request[Any]]] = {}
    for kind in (*kernel, *declared):
        other = by_name.setdefault(kind.__name__, kind)
        if other is not kind:
            raise ConfigError(
                f"{other.__module__} and {kind.__module__} both have a request {kind.__name__}: "
                f"rename one, because the name of the class identifies it between nodes"
            )
    return tuple(by_name.values())
