"""The autopilot's configuration, if an operator has changed that of the cluster."""

from __future__ import annotations

from attrs import Factory, define

from catalog.state.refusals import conflict
from catalog.state.rows import Rows
from catalog.values.autopilot import RulesInForce
from catalog.values.commands import SetRules
from catalog.values.results import Reason


@define
class RulesTable:
    """A table with one configuration, or none."""

    _rows: Rows[None, RulesInForce] = Factory(Rows)

    def get(self) -> RulesInForce | None:
        """Return the configuration; `None` if the leader's settings are in use."""
        return self._rows.get(None)

    def set(self, command: SetRules, index: int) -> Reason | None:
        """Replace the configuration."""
        old = self.get()
        found = 0 if old is None else old.modify_index
        if command.cas is not None and command.cas != found:
            return conflict("the autopilot's configuration", command.cas, found)
        created = index if old is None else old.create_index
        self._rows.set(None, RulesInForce(command.rules, created, index))
        return None

    def commit(self) -> None:
        """Commit the changes of the current log entry."""
        self._rows.commit()

    def rollback(self) -> None:
        """Undo the current entry."""
        self._rows.rollback()

    @classmethod
    def from_image(cls, image: RulesInForce | None) -> RulesTable:
        """Return the table with this configuration."""
        return cls(Rows({} if image is None else {None: image}))
