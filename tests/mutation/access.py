"""Mutations of the registry's access control and certificate roles."""

from __future__ import annotations

from attrs import evolve

from catalog._agent.access import buckets, server
from catalog._agent.access.enforcement import EnforcementFollower
from catalog._agent.access.known_tokens import KnownTokens
from catalog._agent.access.replication import Replication
from catalog._agent.local.registrations import Registration
from catalog._agent.raft_server import RunningServer
from catalog._cluster.callers import UNRESTRICTED, needs_of
from catalog._cluster.rpc import handshake
from catalog._registry import transactions
from catalog._registry.access.authorizer import CheckedCaller
from catalog._registry.access.part import Tokens
from catalog._registry.access.permissions import Permissions
from catalog._registry.access.values import Enforcement
from catalog._registry.keys.values import KeyValue
from quorum._objects.replicated_object import Replicated
from quorum._replica.service.gate import Authorizer
from tests.mutation.framework import NamedTest, caught_by

ACCESS = "tests/catalog/agent/access/"
AUTHORIZER = f"{ACCESS}test_authorizer.py::test_"
CUSTOM = f"{ACCESS}test_custom_features.py::test_"
REVOCATION = f"{ACCESS}test_revocation.py::test_"
MODE = f"{ACCESS}test_mode.py::test_"
UNDECLARED = NamedTest(
    f"{CUSTOM}a_method_without_declared_permissions_needs_its_feature_permission[c1]"
)


@caught_by(NamedTest(f"{AUTHORIZER}lists_are_filtered_and_report_it"))
def keys_not_filtered(patch):
    """A list contains keys that the token may not read."""
    patch.delattr(KeyValue, "visible_to")


@caught_by(
    NamedTest(
        "tests/catalog/registry/access/test_permissions.py::test_a_rule_for_one_name_does_not_cover_longer_names"
    )
)
def prefix_decided_like_a_name(patch):
    """Access to one key is taken for access to all keys that begin with it."""
    patch.setattr(Permissions, "decide_below", Permissions.decide)


@caught_by(
    NamedTest(f"{ACCESS}test_operations.py::test_a_subscription_gets_nothing_after_a_revocation")
)
def subscription_not_checked(patch):
    """A token that has once been valid is not looked up again, so its subscriptions go on."""
    find, known = Tokens._valid_bearer, {}

    def mutated(tokens, key, mode):
        known[key] = known.get(key) or find(tokens, key, mode)
        return known[key]

    patch.setattr(Tokens, "_valid_bearer", mutated)
    patch.setattr(Tokens, "_permissions_of", lambda *_: UNRESTRICTED)
    patch.setattr(KnownTokens, "_save_and_notify", lambda *_: None)


@caught_by(
    NamedTest(
        f"{ACCESS}test_operations.py::test_a_server_denies_the_first_request_after_a_revocation"
    )
)
def resolved_token_outlives_an_entry(patch):
    """A server keeps a resolved token although its replica has changed."""
    patch.setattr(KnownTokens, "_local_version", lambda _: "always the same")


@caught_by(NamedTest(f"{ACCESS}test_lookup_cache.py::test_the_token_expires_without_an_entry"))
def reused_lookup_outlives_its_token(patch):
    """A server reuses the reply to a lookup after its token has expired."""
    patch.setattr(KnownTokens, "is_valid_at", lambda *_: True)


@caught_by(
    NamedTest(
        "tests/catalog/cluster/config/test_tls.py::test_a_caller_needs_its_role_in_this_data_centre"
    )
)
def certificate_role_ignored(patch):
    """Any certificate of the authority opens the agent's port."""
    patch.setattr(handshake, "check_role", lambda *_: None)


@caught_by(UNDECLARED)
def commands_open_by_default(patch):
    """A method that declares no permission needs none."""
    patch.setattr(
        "catalog._registry.base.needs_of",
        lambda method, *call: needs_of(method, *call) if hasattr(method, "needs") else [],
    )


@caught_by(UNDECLARED)
def needs_not_checked_before_the_log(patch):
    """A server logs the commands of its clients without asking the class."""

    async def mutated(_gate, writes):
        return writes

    patch.setattr(Authorizer, "authorize_writes", mutated)
    patch.setattr(Replicated, "check_write", lambda *_: None)


@caught_by(NamedTest(f"{AUTHORIZER}a_transaction_with_a_forbidden_step_does_nothing"))
def transaction_judged_by_its_first_step(patch):
    """Access control decides about only one step of a transaction."""
    original = transactions._permissions_for_each
    patch.setattr(transactions, "_permissions_for_each", lambda steps: original(steps[:1]))


@caught_by(NamedTest(f"{CUSTOM}a_query_sees_only_visible_rows"))
def rows_not_hidden(patch):
    """A query returns the rows that its sender may not see."""
    patch.setattr(CheckedCaller, "visible", lambda _caller, value: value)


@caught_by(NamedTest(f"{CUSTOM}a_waiting_query_is_filtered_by_the_later_permissions"))
def filtered_by_earlier_permissions(patch):
    """A query that has waited returns what its sender could read before the wait."""
    _keep_first_permissions(patch)


@caught_by(NamedTest(f"{REVOCATION}a_subscription_loses_and_gains_rows_with_its_permissions"))
def copy_outlives_its_permissions(patch):
    """A subscriber keeps the rows that its token may no longer read."""
    _keep_first_permissions(patch)


def _keep_first_permissions(patch):
    find, known = Tokens._bearer, {}
    patch.setattr(
        Tokens,
        "_bearer",
        lambda it, token, mode: known.setdefault(token.accessor, find(it, token, mode)),
    )


@caught_by(
    NamedTest(
        "tests/catalog/agent/test_running.py::test_the_first_call_waits_until_access_control_is_in_force"
    )
)
def started_without_a_guard(patch):
    """A server takes calls before access control is in force."""
    patch.setattr(
        RunningServer, "is_serving", property(lambda _: True, lambda *_: None), raising=False
    )


@caught_by(NamedTest(f"{CUSTOM}a_new_leader_decides_by_the_whole_log"))
def decided_before_the_log_is_applied(patch):
    """A new leader finds the permissions for a command in a state that is behind its log."""

    async def nothing(*_, **__):
        pass

    patch.setattr("quorum._replica.replica.LocalClient.read_barrier", nothing)
    patch.setattr(Authorizer, "_read", lambda gate, function: gate._server.read_stale(function))


@caught_by(
    NamedTest(
        "tests/catalog/agent/access/test_outages.py"
        "::test_a_deleted_token_registers_nothing_after_a_failed_write"
    )
)
def agent_lends_its_token(patch):
    """An agent writes with its own token what only a revoked token has asked for."""
    source = vars(Registration)["source"].fget
    patch.setattr(Registration, "source", property(lambda it: evolve(source(it), accepted=True)))


@caught_by(NamedTest(f"{ACCESS}test_renewals.py::test_a_worker_loses_its_row_with_its_permission"))
def renewal_needs_nothing(patch):
    """A worker without any policy keeps its exclusive row."""
    patch.setattr("catalog._registry.kept_rows._permissions_to_keep", lambda _holder: ())


@caught_by(
    NamedTest(
        f"{ACCESS}test_unauthorized_callers.py"
        "::test_commands_that_change_nothing_are_answered_without_an_entry[c1]"
    )
)
def anybody_may_log_a_no_op(patch):
    """A caller without any right fills the log."""
    allows = Permissions.allows
    patch.setattr(Permissions, "allows", lambda it, *need: need[0] == "*" or allows(it, *need))


@caught_by(NamedTest(f"{CUSTOM}report_only_mode_protects_tables_and_built_in_methods"))
def report_only_opens_built_in_methods(patch):
    """Report-only mode takes a built-in method for one of the application's."""
    patch.setattr("catalog._cluster.callers._is_built_in", lambda *_: False)


@caught_by(
    NamedTest(
        "tests/catalog/cluster/test_open_replica.py::test_only_operators_of_a_guarded_class_manage_its_servers"
    )
)
def everybody_operates_a_self_forming_cluster(patch):
    """The agent's port of `open_replica` does not ask the class for its operators."""
    patch.setattr("catalog._cluster.open_replica._allows_operator", lambda *_: True)


@caught_by(NamedTest(f"{MODE}the_first_acl_config_enables_acls_and_no_restart_disables_them"))
def settings_overwrite_the_mode(patch):
    """Each server that starts takes its cluster for one that has never had access control."""
    patch.setattr(server, "_mode_and_origin", lambda _: (None, Enforcement(), ""))


@caught_by(NamedTest(f"{MODE}an_agent_that_cannot_ask_the_servers_serves_nobody"))
def agent_trusts_its_settings(patch):
    """An agent without a table answers everybody until a server tells it otherwise."""
    patch.setattr(EnforcementFollower, "is_in_doubt", False)


@caught_by(
    NamedTest(
        "tests/simulation/test_catalog_protection.py::test_tokens_are_enforced_after_every_step"
    )
)
def empty_primary_is_copied(patch):
    """A secondary data centre copies the empty tables of a rebuilt primary."""
    patch.setattr(Replication, "_tokens_at_risk", lambda *_: [])


@caught_by(
    NamedTest(f"{ACCESS}test_replication.py::test_a_digest_covers_every_field_but_the_secret")
)
def digest_covers_only_keys(patch):
    """A secondary data centre misses that a token has lost a policy."""
    patch.setattr(buckets, "_digest_of", lambda rows: "".join(rows).encode())
