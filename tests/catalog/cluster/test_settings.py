"""The autopilot's rules in the catalog."""

from __future__ import annotations

from collections.abc import Callable

from catalog.cluster.settings import SetAutopilotConfig
from catalog.config.autopilot import AutopilotConfig
from catalog.store.command import Applied, Refusal
from tests.catalog.stores import Registry

Write = Callable[..., list[Applied]]


def test_rules_are_changed_by_compare_and_set(registry: Registry, write: Write) -> None:
    """A write without `cas` works too, and the create index stays."""
    one, two, three = (AutopilotConfig(voters_min=number) for number in (1, 2, 3))
    assert registry.rules() is None

    answers = write(
        registry,
        SetAutopilotConfig(one, cas=0),
        SetAutopilotConfig(two, cas=0),
        SetAutopilotConfig(three),
    )

    assert [None, Refusal.CONFLICT, None] == [answer.refusal for answer in answers]
    found = registry.rules()
    assert found is not None
    assert (three, 1, 3) == (found.config, found.create_index, found.modify_index)


def test_rules_are_part_of_the_snapshot(registry: Registry, write: Write) -> None:
    """The snapshot includes their indexes."""
    write(registry, SetAutopilotConfig(AutopilotConfig(voters_min=5)))
    again = Registry()
    again.restore(registry.to_bytes())

    assert registry.rules() == again.rules()
