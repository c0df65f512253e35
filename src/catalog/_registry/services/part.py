"""The commands and queries about nodes, services and checks.

Each command returns its index. With `cas` it is refused unless the node, service or check itself
has this modify index; see `check_cas`. A token with write access to a node may also remove what is
registered on it, so a service can be removed even if its own token is no longer valid.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, TypeAlias

from attrs import define

import quorum
from catalog._cluster.callers import ANY_WRITE, WRITE, Caller, Need, needs
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.calls import Reply, caller, check_cas, now, reply
from catalog._registry.coordinates import nearest_first
from catalog._registry.indexes import index_of
from catalog._registry.services.checks import GOSSIP_CHECK, Status
from catalog._registry.services.tables import (
    DEFINITIONS,
    NODES,
    STATUSES,
    InstanceRow,
    NodeRow,
    OwnedCheck,
    Owner,
    ServiceTables,
    States,
    node_topic,
    service_topic,
)
from catalog._registry.services.values import (
    ALIVE,
    RAFT,
    CheckState,
    Instance,
    Node,
    NodeCheck,
    NodeView,
    Service,
    View,
)
from catalog.errors import Refusal, Refused

UNKNOWN_NODE: Final = "unknown node"
"""The node is not in the catalog."""
UNKNOWN_SERVICE: Final = "unknown service"
UNKNOWN_CHECK: Final = "unknown check"
CHECK_TAKEN: Final = "check id taken"
"""The node already has another check with this ID."""

_SERVICE: Final = "service %r on node %r"
_CHECK: Final = "check %r on node %r"

Pairs: TypeAlias = tuple[tuple[str, str], ...]
"""Metadata that a node must have. Unlike a mapping, it can be the argument of a shared query."""
Tags: TypeAlias = dict[str, tuple[str, ...]]
"""The tags of each service, by each spelling of its name. Both are sorted."""


@define(slots=False)
class Services(ServiceTables):
    """The registry part that tracks where services run and whether they are healthy."""

    # Queries. `near` names a node: the results nearest to it come first.

    @needs()
    def lookup(self, name: str, near: str = "", node_meta: Pairs = ()) -> Reply[View]:
        """Return the instances of a service, including unhealthy ones.

        With `node_meta`, return only those whose nodes have that metadata. With `near`, sort them
        by their distance from that node.
        """
        view = self._view(name)
        if near or node_meta:
            matching = (row for row in view.instances if has_meta(row.node, node_meta))
            view = View(view.index, name, nearest_first(matching, self._stored_node_name(near)))
        return reply(view, view.index)

    @needs()
    def names(self, node_meta: Pairs = ()) -> Reply[Tags]:
        """Return the names and tags of the services, or only of those on nodes with `node_meta`."""
        if node_meta:
            node_names = (node_row.node.name for node_row in self._nodes_with(node_meta))
            listings = [row.listing for name in node_names for row in self._rows_on(name)]
            topics = [DEFINITIONS, NODES]
        else:
            listings = self.instance_rows.distinct("listing")
            topics = [DEFINITIONS]
        tags = readable(tags_of(listings), caller())
        return reply(tags, _latest_index(topics))

    @needs()
    def nodes(
        self, near: str = "", node_meta: Pairs = (), *, instances: bool = True
    ) -> Reply[tuple[NodeView, ...]]:
        """Return the nodes that have `node_meta`, sorted by distance from `near` or else by name.

        Without `instances`, the views omit them, and their changes do not wake a blocking query.
        """
        node_rows = self._nodes_with(node_meta)
        if instances:
            views = map(self._view_with_instances, node_rows)
            topics = [NODES, DEFINITIONS, *STATUSES.values()]
        else:
            views = map(NodeRow.view, node_rows)
            topics = [NODES]
        sorted_views = nearest_first(views, self._stored_node_name(near))
        return reply(sorted_views, _latest_index(topics))

    @needs()
    def node(self, name: str) -> Reply[NodeView | None]:
        """Return a node with its instances. The reply's value is `None` if the node is unknown."""
        node_row = self._find_node(name)
        view = None if node_row is None else self._view_with_instances(node_row)
        return reply(view, index_of(node_topic(name)))

    @needs()
    def checks(
        self, near: str = "", node_meta: Pairs = (), *, status: Status | None = None
    ) -> Reply[tuple[NodeCheck, ...]]:
        """Return the checks with `status` (any, if `None`) on the nodes that have `node_meta`.

        They are sorted by node and ID, or first by their distance from the node `near`.
        """
        node_rows = {row.node.name: row for row in self._nodes_with(node_meta)}
        if status is None:
            instance_rows = self.instance_rows.scan().values()
            topics = list(STATUSES.values())
        else:
            instance_rows = self.instance_rows.where("statuses", status).values()
            topics = [STATUSES[status]]
        checks: list[NodeCheck] = []
        for node_row in node_rows.values():
            checks += _checks_of(node_row, node_row=node_row, status=status)
        for row in instance_rows:
            if row.node in node_rows:
                checks += _checks_of(row, node_row=node_rows[row.node], status=status)
        checks.sort(key=lambda check: (check.node.name, check.state.id))
        sorted_checks = nearest_first(checks, self._stored_node_name(near))
        return reply(sorted_checks, _latest_index(topics))

    @needs(Need("keyring", WRITE))
    def agent_names(self) -> tuple[str, ...]:
        """Return the names of all nodes that have an agent.

        This includes nodes that the caller may not read, because a new gossip key must reach them.
        """
        return tuple(name for name, row in self.node_rows.scan().items() if row.has_agent)

    # Reads for other parts, such as transactions. They hide nothing, and refuse what is unknown.

    def read_node(self, node: str) -> NodeView:
        """Return a node without its instances. Raise `Refused` if it is unknown."""
        return self._require_node(node).view()

    def read_instance(self, node: str, service_id: str) -> Instance:
        """Return an instance. Raise `Refused` if the node or the service is unknown."""
        if (node_row := self._find_node(node)) is None:
            raise unknown_service(service_id, node)
        if (row := self._find_instance(node_row, service_id, exact=False)) is None:
            raise unknown_service(service_id, node)
        return node_row.join(row)

    def read_check(self, node: str, check_id: str) -> NodeCheck:
        """Return a check of a node or of one of its services. Raise `Refused` if it is unknown."""
        if (node_row := self._find_node(node)) is None:
            raise unknown_check(check_id, node)
        if (check := self._find_check(node_row, check_id, exact=False)) is None:
            raise unknown_check(check_id, node)
        return _node_check(node_row, check)

    # Permissions. Rules are matched against a node's stored name, however the caller spells it.

    def _permissions_for_node(self, node: Node, *, update: bool, keep_identity: bool) -> list[Need]:
        """Require write access to a node and to the nodes it replaces, unless nothing changes."""
        old, node = self._resolve_node(node, keep_identity=keep_identity)
        if _stays_unchanged(old, node, update=update):
            return []
        replaced_names = [row.node.name for row in self._nodes_replaced_by(old, node)]
        return [Need("node", WRITE, name) for name in (node.name, *replaced_names)]

    def _permissions_to_register_node(
        self, node: Node, *, cas: int | None, update: bool, keep_identity: bool
    ) -> list[Need]:
        """Return the permissions for `register_node`. Even a call without an effect needs one."""
        required = self._permissions_for_node(node, update=update, keep_identity=keep_identity)
        if required:
            return required
        if cas is not None:  # the comparison reveals the node's index
            return [self._permission_for_stored_node(node.name)]
        return [ANY_WRITE]  # the call changes nothing, but still takes a log entry

    def _permissions_to_deregister_node(self, node: str) -> list[Need]:
        """Require write access to every stored node with this name, ignoring case.

        Agents named `db` and `DB` can coexist. Once `db` is removed, a command that names it falls
        back to `DB`, so the caller must be allowed to change both.
        """
        stored_names = self.node_rows.where("lower_name", node.lower())
        if not stored_names:  # the node is unknown, so authorize the name as it was given
            return [Need("node", WRITE, node)]
        return [Need("node", WRITE, name) for name in stored_names]

    def _permissions_for_service(self, node: str, service: Service) -> list[Need]:
        """Require write access to a service, and to the service whose instance it replaces."""
        names = [service.name]
        old = self._instance_to_change(node, service.id)
        if old is not None and old.service.name != service.name:
            names.append(old.service.name)
        return [Need("service", WRITE, name) for name in names]

    def _permissions_for_check(self, node: str, check: CheckState, service_id: str) -> list[Need]:
        """Require write access to a check's new owner, and to its current owner if it has one.

        The new owner is the service with `service_id`, or the node if that is empty.
        """
        instance = self._instance_to_change(node, service_id) if service_id else None
        required = [self._permission_to_change(node, instance)]
        if (existing := self._check_to_change(node, check.id)) is not None:
            required.append(self._permission_to_change(node, existing.owner))
        return required

    def _permissions_for_agent(self, node: Node, service: Service | None) -> list[Need]:
        """Require write access to an agent's node, to the nodes it replaces, and to its service."""
        required = [Need("node", WRITE, node.name)]
        required += self._permissions_for_node(node, update=True, keep_identity=False)
        if service is not None:
            required += self._permissions_for_service(node.name, service)
        return required

    def _permissions_to_sync(
        self, node: str, service: Service | None, checks: tuple[CheckState, ...]
    ) -> list[Need]:
        """Require write access to the service or node, and to the current owner of each check."""
        if service is None:
            required = [self._permission_for_stored_node(node)]
        else:
            required = self._permissions_for_service(node, service)
        for state in checks:
            if (existing := self._check_to_change(node, state.id)) is not None:
                required.append(self._permission_to_change(node, existing.owner, remove=True))
        return required

    def _permission_for_stored_node(self, node: str) -> Need:
        return Need("node", WRITE, self._stored_node_name(node))

    def _permission_to_remove_service(self, node: str, service_id: str) -> Need:
        instance = self._instance_to_change(node, service_id)
        return self._permission_to_change(node, instance, remove=True)

    def _permission_to_set_check(self, node: str, check_id: str) -> Need:
        owner = self._owner_to_change(node, check_id)
        return self._permission_to_change(node, owner)

    def _permission_to_remove_check(self, node: str, check_id: str) -> Need:
        owner = self._owner_to_change(node, check_id)
        return self._permission_to_change(node, owner, remove=True)

    def _permission_to_change(
        self, node: str, owner: Owner | None, *, remove: bool = False
    ) -> Need:
        """Require write access to the service if the owner is an instance, or else to the node.

        With `remove`, write access to the node is always sufficient.
        """
        service_name = owner.service.name if isinstance(owner, InstanceRow) else None
        return need_to_change(self._stored_node_name(node), service_name, remove=remove)

    # Commands.

    @needs(_permissions_to_register_node)
    @quorum.command
    def register_node(
        self,
        node: Node,
        *,
        cas: int | None = None,
        update: bool = True,
        keep_identity: bool = False,
    ) -> int:
        """Add a node or replace its description, keeping its services and health.

        A node is also identified by its ID. If a known ID arrives with a new name, the old node and
        its services are removed, unless its agent is alive: cloned machines can share an ID.

        Args:
            node: the description.
            cas: the modify index that the node must have.
            update: if false, leave an existing node unchanged.
            keep_identity: keep an existing node's role, and its ID unless `node` specifies one. A
                different ID is then refused while the node's agent is alive.

        Raises:
            Refused: `cas` does not match, or `keep_identity` forbids the new ID.

        """
        old, node = self._resolve_node(node, keep_identity=keep_identity)
        old_node = None if old is None else old.node
        check_cas(cas, old_node, "node %r", node.name)
        if _stays_unchanged(old, node, update=update):
            return now().index
        if keep_identity and old is not None and _is_name_reserved(old, node):
            raise Refused(
                f"Node name {node.name} is reserved by node {old.node.id}, whose agent is alive: "
                f"choose another name, or leave out the ID",
                Refusal.ID_TAKEN,
            )
        for row in self._nodes_replaced_by(old, node):
            self._remove_node(row)
        states = {} if old is None else old.states
        self._put_node(old, node, states)
        return now().index

    @needs(_permissions_to_deregister_node)
    @quorum.command
    def deregister_node(self, node: str, *, cas: int | None = None) -> int:
        """Remove a node with its services and checks; an unknown one is refused only with `cas`."""
        row = self._find_node(node)
        old_node = None if row is None else row.node
        _check_cas_for_removal(cas, old_node, "node %r", node)
        if row is not None:
            self._remove_node(row)
        return now().index

    @needs(_permissions_for_service)
    @quorum.command
    def register_service(
        self, node: str, service: Service, *, cas: int | None = None, keep_checks: bool = False
    ) -> int:
        """Add a service to a known node, or replace the one with the same ID.

        As in Consul, this removes no check and changes no status. New checks start with the
        `status` of their definition. With `keep_checks` the service also keeps its existing check
        definitions. This suits callers that know only its description, such as a script that
        changes its tags.

        Raises:
            Refused: the node is unknown, `cas` does not match, or a check's ID is taken.
            ValueError: the service has gossip replication.

        """
        self._register(node, service, results=(), cas=cas, keep_checks=keep_checks)
        return now().index

    def _register(
        self,
        node: str,
        service: Service,
        results: Iterable[CheckState],
        *,
        cas: int | None,
        keep_checks: bool,
    ) -> None:
        """Store a service together with the results of its checks, in a single write.

        The effect is that of `register_service`, followed by `register_check` for each result.
        """
        node_row = self._require_node(node)
        old = self._instance_to_change(node, service.id)
        require_raft(service)
        old_service = None if old is None else old.service
        check_cas(cas, old_service, _SERVICE, service.id, node)
        if old is not None:
            checks = old.service.checks if keep_checks else service.checks
            service = evolve_unchecked(service, id=old.service.id, checks=checks)
        states = self._states_after_defining(node, service, old)
        for state in results:
            self._require_free(node, state.id, old)
            _require_same_spelling(state.id, states)
            states[state.id] = state
        self._put_instance(old, node_row.node.name, service, states)

    def _states_after_defining(
        self, node: str, service: Service, old: InstanceRow | None
    ) -> dict[str, CheckState]:
        """Return an instance's check states after `service` has replaced its definition.

        The checks of the `old` row keep their results, and newly defined checks are added.

        Raises `Refused` if a check's ID belongs to another owner.
        """
        states = {} if old is None else dict(old.states)
        for check_id, check in service.named_checks().items():
            self._require_free(node, check_id, old)
            initial = CheckState.begin(check_id, check, service.name)
            stored = states.get(check_id)
            if stored is None:
                states[check_id] = initial
            else:
                states[check_id] = evolve_unchecked(
                    stored, name=initial.name, notes=initial.notes, kind=initial.kind
                )
        return states

    @needs(_permission_to_remove_service)
    @quorum.command
    def deregister_service(self, node: str, service_id: str, *, cas: int | None = None) -> int:
        """Remove a service with its checks. An unknown one is an error only with `cas`."""
        row = self._instance_to_change(node, service_id)
        old_service = None if row is None else row.service
        _check_cas_for_removal(cas, old_service, _SERVICE, service_id, node)
        if row is not None:
            self._remove_instance(row)
        return now().index

    @needs(_permissions_for_check)
    @quorum.command
    def register_check(
        self, node: str, check: CheckState, service_id: str = "", *, cas: int | None = None
    ) -> int:
        """Add or replace a check that no agent runs.

        The check belongs to the service with `service_id`, or to the node itself if that is empty.

        Raises:
            Refused: the node or the service is unknown, the check's ID belongs to another owner,
                or `cas` does not match.

        """
        owner: Owner = self._require_node(node)
        if service_id:
            owner = self._require_instance(node, service_id)
        old = self._require_free(node, check.id, owner)
        check_cas(cas, old, _CHECK, check.id, node)
        if old is not None:
            check = evolve_unchecked(check, id=old.id)  # keep the stored spelling
        self._put_checks(owner, {**owner.states, check.id: check})
        return now().index

    @needs(_permission_to_remove_check)
    @quorum.command
    def deregister_check(self, node: str, check_id: str, *, cas: int | None = None) -> int:
        """Remove a check. An unknown one is an error only with `cas`.

        A check that is part of a service's definition reappears when the service is re-registered.
        """
        check = self._check_to_change(node, check_id)
        old_state = None if check is None else check.state
        _check_cas_for_removal(cas, old_state, _CHECK, check_id, node)
        if check is not None:
            self._remove_check(check.owner, check.state)
        return now().index

    @needs(_permission_to_set_check)
    @quorum.command
    def set_check(self, node: str, check_id: str, status: Status, output: str = "") -> int:
        """Store a check's result. Raise `Refused` if the node or the check is unknown."""
        self._require_node(node)
        if (check := self._check_to_change(node, check_id)) is None:
            raise unknown_check(check_id, node)
        new = evolve_unchecked(check.state, status=status, output=output)
        self._put_checks(check.owner, {**check.owner.states, new.id: new})
        return now().index

    @needs(_permission_for_stored_node)
    @quorum.command
    def set_node_health(self, node: str, status: Status, output: str = "") -> int:
        """Store the health of a node as gossip reports it.

        Raises `Refused` if the node is unknown, or if a service has a check with the ID
        `GOSSIP_CHECK`.
        """
        node_row = self._require_node(node)
        self._require_free(node, GOSSIP_CHECK, node_row)
        health = evolve_unchecked(ALIVE, status=status, output=output)
        self._put_checks(node_row, {**node_row.states, GOSSIP_CHECK: health})
        return now().index

    @needs(_permissions_for_agent)
    @quorum.command
    def register_agent(self, node: Node, service: Service | None = None) -> int:
        """Register the node of a live agent, and for a server also its service."""
        self.register_node(node)
        self.set_node_health(node.name, ALIVE.status, ALIVE.output)
        if service is not None:
            self.register_service(node.name, service)
        return now().index

    @needs(_permissions_to_sync)
    @quorum.command
    def sync(
        self,
        node: str,
        service: Service | None,
        checks: tuple[CheckState, ...],
        *,
        retag: bool = True,
    ) -> int:
        """Replace a service's definition and checks with exactly what its agent has.

        A check that belongs to another service on the node is moved to this one.

        Args:
            node: the name of a known node.
            service: the service, or `None` to set the node's own checks. Gossip health is
                unaffected.
            checks: the checks with their results.
            retag: false to keep the stored tags, if the service has `enable_tag_override`.

        Returns:
            The index of the service's last change, which is an earlier one if this call has changed
            nothing. Without a service, the index of this command.

        Raises:
            Refused: the node is unknown, or a check would take the node's gossip health.
            ValueError: the service has gossip replication.

        """
        for state in checks:
            self._remove_from_other_owner(node, state.id, service)
        node_row = self._require_node(node)
        states = {state.id: state for state in checks}
        if service is None:
            self._sync_node_checks(node_row, states)
            return now().index
        self._sync_service(node_row, service, states, retag=retag)
        return index_of(service_topic(service.name))

    def _sync_node_checks(self, node_row: NodeRow, states: States) -> None:
        """Replace a node's own checks, but keep its gossip health."""
        if node_row.health is not None:
            states = {**states, GOSSIP_CHECK: node_row.health}
        self._put_checks(node_row, states)

    def _sync_service(
        self, node_row: NodeRow, service: Service, states: States, *, retag: bool
    ) -> None:
        """Replace a service's definition and checks. See `sync` for `retag`."""
        require_raft(service)
        old = self._find_instance(node_row, service.id, exact=True)
        keep_tags = service.enable_tag_override and not retag
        if old is not None and keep_tags:
            service = evolve_unchecked(service, tags=old.service.tags)
        self._put_instance(old, node_row.node.name, service, states)

    def _remove_from_other_owner(self, node: str, check_id: str, service: Service | None) -> None:
        """Take a check away from its current owner, so that `sync` can give it to a new one.

        The new owner is `service`, or the node itself if `service` is `None`. Nothing happens if
        the owner stays the same. Raises `Refused` instead of removing the node's gossip health.
        """
        node_row = self._require_node(node)
        if (existing := self._find_check(node_row, check_id, exact=True)) is None:
            return
        old_owner_id = existing.service.id if existing.service else None
        new_owner_id = service.id if service else None
        if old_owner_id == new_owner_id:
            return
        if check_id == GOSSIP_CHECK:
            raise _check_taken(check_id, node_row.node.name, existing.service)
        self._remove_check(existing.owner, existing.state)

    # The rows that a command changes. On the node of an agent only the exact ID matches. Otherwise
    # a write that follows a removal could reach another service, which its caller may not change.

    def _instance_to_change(self, node: str, id: str) -> InstanceRow | None:
        """Return the instance that a command refers to. On an agent's node, case must match."""
        if (node_row := self._find_node(node)) is None:
            return None
        return self._find_instance(node_row, id, exact=node_row.has_agent)

    def _check_to_change(self, node: str, id: str) -> OwnedCheck | None:
        """Return the check that a command refers to. On an agent's node, case must match."""
        if (node_row := self._find_node(node)) is None:
            return None
        return self._find_check(node_row, id, exact=node_row.has_agent)

    def _owner_to_change(self, node: str, check_id: str) -> Owner | None:
        """Return the node or instance that owns a check, or `None` if the check is unknown."""
        existing = self._check_to_change(node, check_id)
        return None if existing is None else existing.owner

    def _resolve_node(self, node: Node, *, keep_identity: bool) -> tuple[NodeRow | None, Node]:
        """Return the row that a node replaces, if any, and the node as it is to be stored.

        A name that differs from a stored one only in case takes the stored spelling, unless the
        node may be another agent. See `register_node` for `keep_identity`.
        """
        if (old := self._find_node(node.name)) is None:
            return None, node
        if keep_identity:
            node = _with_identity_of(old.node, node)
        if old.node.name == node.name:
            return old, node
        has_different_id = node.id != old.node.id
        may_be_another_agent = bool(node.id) and (has_different_id or old.has_agent)
        if may_be_another_agent:  # it needs its own row, with the spelling that gossip uses
            return None, node
        return old, evolve_unchecked(node, name=old.node.name)

    def _nodes_replaced_by(self, old: NodeRow | None, node: Node) -> list[NodeRow]:
        """Return the nodes that are removed because `node` takes their ID. Live agents stay."""
        if not node.id:
            return []
        already_has_id = old is not None and old.lower_id == node.id.lower()
        if already_has_id:
            return []
        rows = self.node_rows.where("lower_id", node.id.lower()).values()
        return [row for row in rows if not _is_alive(row)]

    def _require_node(self, name: str) -> NodeRow:
        if (row := self._find_node(name)) is None:
            raise Refused(
                f"node {name!r} is not in the catalog: register the node first, or wait until the "
                f"leader has learned of it by gossip",
                UNKNOWN_NODE,
            )
        return row

    def _require_instance(self, node: str, service_id: str) -> InstanceRow:
        if (row := self._instance_to_change(node, service_id)) is None:
            raise unknown_service(service_id, node)
        return row

    def _require_free(self, node: str, check_id: str, owner: Owner | None) -> CheckState | None:
        """Raise `Refused` if a check ID is already used on the node by anyone but `owner`.

        Returns the check that `owner` has under this ID, or `None` if the ID is unused. Pass `None`
        as the owner for a service that is not stored yet.
        """
        if (existing := self._check_to_change(node, check_id)) is None:
            return None
        if existing.owner is not owner:
            raise _check_taken(check_id, self._stored_node_name(node), existing.service)
        return existing.state

    def _stored_node_name(self, node: str) -> str:
        """Return the stored spelling of a node's name. An empty or unknown name stays as it is."""
        if not node:
            return node
        row = self._find_node(node)
        return node if row is None else row.node.name

    def _nodes_with(self, meta: Pairs) -> list[NodeRow]:
        return [row for row in self.node_rows.scan().values() if has_meta(row.node, meta)]

    def _view_with_instances(self, node_row: NodeRow) -> NodeView:
        return node_row.view(self._rows_on(node_row.node.name))


def _latest_index(topics: Iterable[str]) -> int:
    return max(map(index_of, topics))


def has_meta(owner: Node | Service, wanted: Iterable[tuple[str, str]]) -> bool:
    """Return true if a node or a service has all of this metadata."""
    return all(owner.meta.get(key) == value for key, value in wanted)


def tags_of(listings: Iterable[tuple[str, Iterable[str]]]) -> Tags:
    """Merge `(service name, tags)` pairs into the sorted, distinct tags of each service."""
    by_name: dict[str, set[str]] = {}
    for name, tags in listings:
        by_name.setdefault(name, set()).update(tags)
    return {name: tuple(sorted(by_name[name])) for name in sorted(by_name)}


def readable(tags: Tags, reader: Caller) -> Tags:
    """Filter tags by service name, keeping only the services that `reader` may read."""
    if reader.reads_all("service"):
        return tags
    return {name: tags[name] for name in tags if reader.may_read("service", name)}


def need_to_change(node: str, name: str | None, *, remove: bool = False) -> Need:
    """Return the permission needed to change a service or one of its checks.

    Args:
        node: the node on which the service is registered.
        name: the service's name. Without one, write access to the node is required instead.
        remove: true for a removal, for which write access to the node is also sufficient.

    """
    node_permission = Need("node", WRITE, node)
    if not name:
        return node_permission
    if remove:
        return Need("service", WRITE, name, instead=node_permission)
    return Need("service", WRITE, name)


def unknown_service(service_id: str, node: str) -> Refused:
    """Return the refusal of a command for an unknown service."""
    text = f"node {node!r} has no service {service_id!r}: register it first"
    return Refused(text, UNKNOWN_SERVICE)


def unknown_check(check_id: str, node: str) -> Refused:
    """Return the refusal of a command for an unknown check."""
    return Refused(
        f"neither node {node!r} nor a service on it has a check {check_id!r}: register it first, "
        f"alone or with its service",
        UNKNOWN_CHECK,
    )


def _check_taken(check_id: str, node: str, service: Service | None) -> Refused:
    owner = "the node itself" if service is None else f"service {service.id!r}"
    text = f"check {check_id!r} on node {node!r} belongs to {owner}: choose another check id"
    return Refused(text, CHECK_TAKEN)


def _check_cas_for_removal(cas: int | None, old: object, subject: str, *names: str) -> None:
    """Raise `Refused` as `check_cas` does, except that even `cas=0` requires an existing row."""
    if cas is not None and old is None:
        raise Refused(f"{subject % names} does not exist, so it has no index", Refusal.CONFLICT)
    check_cas(cas, old, subject, *names)


def _require_same_spelling(check_id: str, known_ids: Collection[str]) -> None:
    """Raise `Refused` if a new check's ID differs from a known one only in case."""
    if check_id in known_ids:
        return
    if check_id.lower() in map(str.lower, known_ids):
        raise Refused(f"check {check_id!r} has another spelling", CHECK_TAKEN)


def require_raft(service: Service) -> None:
    """Raise `ValueError` for a service that the servers must not store."""
    if service.replication != RAFT:
        raise ValueError("a service with gossip replication must be registered with its agent")


def _with_identity_of(old: Node, new: Node) -> Node:
    """Return `new` with the role of `old`, and with the ID of `old` unless it has its own."""
    if new.role == old.role and new.id == old.id:
        return new
    return evolve_unchecked(new, role=old.role, id=new.id or old.id)


def _stays_unchanged(old: NodeRow | None, node: Node, *, update: bool) -> bool:
    """Return whether `register_node` leaves an existing node as it is."""
    if old is None:
        return False
    return not update or old.node == node


def _is_alive(row: NodeRow) -> bool:
    """Return whether a node has an agent that has not failed."""
    return row.health is not None and row.health.status is not Status.CRITICAL


def _is_name_reserved(row: NodeRow, node: Node) -> bool:
    """Return whether `row` belongs to a live agent with an ID other than `node.id`."""
    has_another_id = bool(row.lower_id) and row.lower_id != node.id.lower()
    return _is_alive(row) and has_another_id


def _node_check(node_row: NodeRow, check: OwnedCheck) -> NodeCheck:
    return NodeCheck(node_row.node, check.service, check.state)


def _checks_of(owner: Owner, *, node_row: NodeRow, status: Status | None) -> list[NodeCheck]:
    """Return the checks of a node or of an instance on it. With `status`, return only matches."""
    return [
        _node_check(node_row, OwnedCheck(owner, state))
        for state in owner.states.values()
        if status is None or state.status == status
    ]
