"""The versions of features, for rolling upgrades.

A command must have the same effect on every replica, even if they run different releases. So each
feature declares the highest version that its code supports, and the log records the *version in
force*. These rules keep the replicas equal:

* The leader refuses a command whose `since` is above the version in force, or that uses a field
  with such a `since` in its metadata. Changed behaviour of an
  existing command or trigger must depend on `db.version(feature)`.
* The leader raises a version when all voters and learners have published by gossip that they
  support it. Until then, every upgraded server can be rolled back. A version is never lowered.
* A feature that is new to the cluster has the version 0 until then, and its triggers do not run.
* A server stops at an entry or a snapshot that it does not understand, and never skips one.

Before the first versions are recorded, each feature of a server counts as version 1. `quorum` has
the same rules for a state machine with a single version (`StateMachine.version`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar

import attrs
from attrs import frozen

from catalog.store.command import Command
from catalog.store.content import Store


@frozen
class RaiseVersions(Command[None]):
    """Put these versions of features in force, unless higher ones are."""

    internal: ClassVar[bool] = True

    versions: Mapping[str, int]

    def apply(self, db: Store) -> None:
        """Record the versions; a server that lacks one stops here."""
        db.raise_versions(self.versions)


def since_of_fields(value: object) -> int:
    """Return the highest `metadata={"since": N}` of the fields that are in use, at any depth."""
    if isinstance(value, Mapping):
        value = tuple(value.values())
    if isinstance(value, tuple | list | set | frozenset):
        return max(map(since_of_fields, value), default=1)
    kind: type = type(value)
    if not attrs.has(kind):
        return 1
    needed = 1
    for field in attrs.fields(kind):
        inner, default = getattr(value, field.name), field.default
        if factory := getattr(default, "factory", None):  # of an `attrs.Factory`
            default = factory(value) if default.takes_self else factory()
        if inner != default:  # a default is not encoded
            needed = max(needed, field.metadata.get("since", 1), since_of_fields(inner))
    return needed


def higher(versions: Mapping[str, int], than: Mapping[str, int]) -> dict[str, int]:
    """Return the versions that are above those in `than`, sorted by feature."""
    return {name: one for name, one in sorted(versions.items()) if one > than.get(name, 0)}


def describe(versions: Mapping[str, int]) -> str:
    """Return a text such as "version 2 of feature 'gpus'"."""
    return ", ".join(f"version {one} of feature {name!r}" for name, one in versions.items())
