"""The base class of all registries, which stores tokens and authorizes each caller."""

from __future__ import annotations

from functools import reduce

from attrs import Factory, define

import quorum
from catalog._cluster.callers import MANAGE, Need, needs_of
from catalog._cluster.validation import validate
from catalog._registry.access.part import ENABLED_KEY, Tokens
from catalog._registry.indexes import Indexes
from catalog._registry.kept_rows import Holders, KeptTable
from catalog._registry.settings import Settings
from catalog._registry.table_listing import TableListing
from catalog.errors import Denied
from quorum.batteries import Table


@define
class BaseRegistry(quorum.Guarded):
    """A registry without services or keys. Subclass it and add the parts you need.

    Use `needs` to declare who may call each method of the class or its parts.
    """

    __served_by__ = "python -m catalog serve"
    """`quorum serve` refuses the class, and recommends this command."""

    tokens: Tokens = Factory(Tokens)
    indexes: Indexes = Factory(Indexes)
    settings: Settings = Factory(Settings)
    holders: Holders = Factory(Holders)
    listing: TableListing = Factory(TableListing)

    def check_operator(self) -> None:
        """Do nothing. Callers use this query to test whether they have a management token."""

    def _allows(self, call: quorum.Call) -> bool:
        """Return true if the call is valid and its caller may make it; otherwise raise `Denied`."""
        owner = reduce(getattr, call.path, self)  # the part or table that has the method
        if call.is_command and isinstance(owner, Table):
            raise Denied("only the commands of a registry may write to its tables")
        try:
            validate(call.arguments)
        except (TypeError, ValueError) as error:
            raise Denied(f"an argument is invalid: {error}") from None
        self.tokens._check(call, lambda: _required_permissions(call, owner))  # noqa: SLF001 - hidden from clients
        return True

    def _checks_callers(self) -> bool:
        """Return whether access control is on."""
        return ENABLED_KEY in self.tokens.modes

    def _is_operator(self, caller: str) -> bool:
        return self.tokens._may_manage(caller)  # noqa: SLF001 - hidden from clients

    def _allows_operator(self, caller: str, host: str) -> bool:
        """Return true if the caller may act as an operator; otherwise raise `Denied`."""
        self.tokens._check_operator(caller, host)  # noqa: SLF001 - hidden from clients
        return True


def _required_permissions(call: quorum.Call, owner: object) -> list[Need]:
    """Return the permissions for a call. `owner` is the part or table that has the method.

    Raises `Denied` if an invalid argument prevents computing them.
    """
    is_table = isinstance(owner, Table | KeptTable)
    if is_table and not hasattr(call.method, "needs"):
        # This applies even in report-only mode. Otherwise anybody could read the tokens' secrets.
        return [MANAGE]
    try:
        return needs_of(call.method, owner, call.arguments)
    except ValueError as error:  # the caller's mistake, which is not an error in the server's log
        raise Denied(f"an argument is invalid: {error}") from None
