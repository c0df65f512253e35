"""Commands, which change the store, and their results.

Each command is one log entry, or a part of one (see `catalog.store.transactions`). Every replica
applies it, and gets the same result. A command that cannot be carried out raises `Refuse`; the
store then undoes its changes, and the result says why.

Many commands have a field `cas` (compare and set): the modify index that the row must have, 0 if it
must not exist, or `None` to skip the comparison. See `check_cas`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from types import NoneType
from typing import Any, ClassVar, Generic, TypeVar, get_args, get_origin

from catalog.rpc.needs import WRITE, Need
from catalog.rpc.outcome import Applied as Applied  # noqa: PLC0414 - features import these from here
from catalog.rpc.outcome import Refusal as Refusal  # noqa: PLC0414
from catalog.rpc.outcome import Refused as Refused  # noqa: PLC0414
from catalog.rpc.outcome import refusal_code
from catalog.store.content import Store
from quorumkit.caching import per_type

T_co = TypeVar("T_co", covariant=True)


class Command(Generic[T_co]):
    """The base class of commands: attrs classes, dataclasses or models with an `apply` method.

    `T_co` is the type of the result. The name of the class identifies the command in the log; a
    class that is renamed keeps its old tag, such as "put-key", in the class attribute `KIND`.
    Its fields and its result take the types of `quorum.command`.
    """

    __slots__ = ()

    RESULT: ClassVar[Any] = Any
    """The type of the result, for decoding."""
    reads_only: ClassVar[bool] = False
    """True if the command changes nothing.

    It then needs no log entry, unless it is part of a batch or transaction that writes.
    """
    internal: ClassVar[bool] = False
    """True if only the servers' own code may propose the command; no client can send it."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        for base in vars(cls).get("__orig_bases__", ()):
            if get_origin(base) is Command:
                (result,) = get_args(base)
                cls.RESULT = Any if result is NoneType else result

    def apply(self, db: Store) -> T_co:  # noqa: ARG002
        """Change the tables and return the result, or raise `Refuse`.

        Every replica runs this, so it may depend on nothing but the command's fields and `db`.
        """
        raise TypeError(f"the command {type(self).__name__} needs a method `apply(self, db)`")

    def needs(self, db: Store) -> Iterable[Need]:  # noqa: ARG002
        """Return the permissions that the sender needs; by default, to write the whole feature."""
        return (Need("feature", WRITE),)

    def needs_after(self, db: Store, earlier: Sequence[Command[Any]]) -> Iterable[Need]:  # noqa: ARG002
        """Return the permissions for this part of a batch or transaction, after earlier parts."""
        return self.needs(db)

    def result_bytes(self, result: Any) -> int:  # noqa: ARG002
        """Return the size of a result that can be large; see `RESULT_BYTES_MAX`."""
        return 0


@per_type
def tag_of(kind: Any) -> str:
    """Return the tag of a command: its `KIND`, or else `register-node` for `RegisterNode`."""
    words = re.sub(r"(?<=[a-z])(?=[A-Z])", "-", kind.__name__).lower()
    return tag if isinstance(tag := vars(kind).get("KIND"), str) else words


class Refuse(Exception):
    """Raised by a command or query that cannot be carried out. The store undoes all changes.

    Args:
        detail: the reason and what to do, for people. The sender gets it as `Refused`.
        code: the reason for programs, which they find in `Applied.refusal`.

    """

    def __init__(self, detail: str, code: str = Refusal.REFUSED) -> None:
        super().__init__(detail)
        self.detail, self.code = str(detail), refusal_code(code)


def check_cas(cas: int | None, old: Any, what: str, *names: str) -> None:
    """Raise `Refuse` if the row `old` (`None`: absent) has another index than `cas` expects.

    `what` describes the row, with a `%r` for each of the names.
    """
    if cas is None:
        return
    found = 0 if old is None else old.modify_index
    # `cas=0` demands a missing row, so it must not match a built-in row, whose index is 0.
    if cas == found and (cas or old is None):
        return
    is_at = "does not exist" if old is None else f"is at index {found}"
    raise Refuse(
        f"{what % names} {is_at}, and {cas} was expected: read it again and decide then",
        Refusal.CONFLICT,
    )
