"""Preserves the identity of objects referenced from several places in a snapshot.

Serialization writes such an object once per reference, so the locations are recorded too. After
decoding, all of them point to the first copy. Reference cycles are rejected.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, Final, TypeAlias

from quorum._values.custom_types import CUSTOM_TYPES
from quorum._values.former_fields import former_fields_of
from quorum._values.object_graph import SCALARS, blocks, columns_of, field_names
from quorum._values.records import is_frozen
from quorumkit._caching import per_type
from quorumkit._read_only import DICTS, FROZEN_DICTS, PLAIN_CLASSES

ValuePath: TypeAlias = Sequence[str | int]
"""The steps from a root to a value: names of fields, keys that are text, or else positions."""

_CONTAINERS: Final = (list, dict, set, deque, bytearray)


def shared_paths(root: object) -> list[list[ValuePath]]:
    """Return the paths to each mutable object with several references, or raise `ValueError`.

    The error names both places of an object that contains itself.
    """
    first_paths: dict[int, ValuePath] = {}
    shared: dict[int, list[ValuePath]] = {}
    to_visit: list[tuple[Any, ValuePath]] = [(root, ())]
    while to_visit:
        value, path = to_visit.pop()
        if has_identity(value.__class__):
            first = first_paths.setdefault(id(value), path)
            if first is not path:
                if path[: len(first)] == first:
                    raise ValueError(
                        f"`{name_of(root, path)}` is the same object as "
                        f"`{name_of(root, first) or 'self'}`, which contains it: store a key there"
                    )
                shared.setdefault(id(value), [first]).append(path)
                continue
        for step, part in children_of(value):
            if part.__class__ not in SCALARS:
                to_visit.append((part, (*path, step)))
    return list(shared.values())


def may_have_shared(root: object) -> bool:
    """Return False only if `shared_paths` finds none. This is faster, because it reads columns."""
    seen: set[int] = set()
    to_visit: list[Iterator[list[Any]]] = [blocks(iter((root,)))]
    while to_visit:
        if (block := next(to_visit[-1], None)) is None:
            to_visit.pop()
            continue
        for kind in (kinds := set(map(type, block))) - SCALARS:
            values = block if len(kinds) == 1 else [value for value in block if type(value) is kind]
            if has_identity(kind):
                expected = len(seen) + len(values)
                seen.update(map(id, values))
                if len(seen) < expected:
                    return True
            to_visit.append(chain.from_iterable(map(blocks, columns_of(kind, values))))
    return False


def restore_sharing(root: object, shared: Iterable[Sequence[ValuePath]]) -> None:
    """Make all paths in each group from `shared_paths` refer to the same object.

    Places that do not exist are skipped, because an older release lacks the newer fields.
    """
    walker = _Walker()
    for paths in shared:
        found = []
        for path in paths:
            with suppress(LookupError, AttributeError):
                found.append((path, walker.get(root, path)))
        for path, _ in found[1:]:
            walker.put(root, path, found[0][1])


def replace_at(root: object, paths: Iterable[ValuePath], function: Callable[[Any], object]) -> None:
    """Replace the value at each existing path with the function's result."""
    walker = _Walker()
    for path in paths:
        with suppress(LookupError, AttributeError):
            walker.put(root, path, function(walker.get(root, path)))


def name_of(root: object, path: ValuePath) -> str:
    """Return a path as Python would write it, like `jobs['sweep'].steps[0]`."""
    walker = _Walker()
    name = ""
    value: Any = root
    for step in path:
        is_field = field_names(value.__class__) is not None
        name += f".{step}" if is_field else f"[{walker.key(value, step)!r:.40}]"
        value = walker.get(value, (step,))
    return name.removeprefix(".")


@per_type
def has_identity(kind: Any) -> bool:
    """Return whether a program can notice that a value of this class was copied."""
    if kind in CUSTOM_TYPES:
        return kind.__hash__ in (None, object.__hash__)
    if field_names(kind) is None:
        return issubclass(kind, _CONTAINERS) and kind not in PLAIN_CLASSES
    return not is_frozen(kind) or kind.__eq__ is object.__eq__


def children_of(value: Any) -> Iterable[tuple[str | int, Any]]:
    """Return each part of a value, with the step that leads to it in a `ValuePath`."""
    if (names := field_names(value.__class__)) is not None:
        return [(name, getattr(value, name, None)) for name in names]
    if isinstance(value, DICTS):
        items = enumerate(value.items())
        return ((key if type(key) is str else at, part) for at, (key, part) in items)
    return enumerate(value) if isinstance(value, list | tuple | deque) else ()


def _current_field_name(record: object, step: str | int) -> str:
    """Return a field's current name, which may have changed since the path was written."""
    return former_fields_of(type(record)).get(str(step)) or str(step)


class _Walker:
    """Follows paths, and finds the key at a position of a dict in constant time."""

    def __init__(self) -> None:
        self._keys: dict[int, tuple[object, list[Any]]] = {}
        """The keys of each dict by its ID. The dict is kept, so that its ID is not reused."""

    def key(self, container: Any, step: str | int) -> Any:
        if isinstance(step, str) or not isinstance(container, DICTS):
            return step
        if id(container) not in self._keys:
            self._keys[id(container)] = container, list(container)
        return self._keys[id(container)][1][step]

    def get(self, value: Any, path: ValuePath) -> Any:
        for step in path:
            if field_names(value.__class__) is None:
                value = value[self.key(value, step)]
            elif (name := _current_field_name(value, step)) in (field_names(value.__class__) or ()):
                value = getattr(value, name)
            else:
                raise AttributeError(step)
        return value

    def put(self, container: Any, path: ValuePath, value: object) -> Any:
        """Store a value at a path, and return the holder. An immutable holder is replaced."""
        step, *rest = path
        if rest:
            value = self.put(self.get(container, (step,)), rest, value)
        if field_names(container.__class__) is not None:
            object.__setattr__(container, _current_field_name(container, step), value)
        elif isinstance(container, tuple):
            items = (value if at == step else item for at, item in enumerate(container))
            return tuple.__new__(type(container), items)
        elif isinstance(container, FROZEN_DICTS):
            return container | {self.key(container, step): value}
        else:
            container[self.key(container, step)] = value
        return container
