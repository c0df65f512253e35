"""Lets a replicated class decide who may call it.

The server that receives a call has the class authorize it, after a read barrier and before anything
is logged. The other servers do not check again. A denial therefore costs no log entry, and the
replicas cannot diverge even if the rules read a clock or a file, or differ between releases.

While the class reports that access control is off, a write needs no barrier. It is flagged in the
log and fails when applied if access control has been enabled in the meantime, which gives the same
guarantee.

A client sends its token with each call. The class and the log see only a hash of it, the *caller*.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from functools import partial
from hashlib import sha256
from logging import ERROR
from typing import Any, Final, TypeVar

import cbor2
from attrs import field, frozen

from quorum._log import log_event
from quorum._machine.running import Moment
from quorum.errors import Denied

R = TypeVar("R")

WHILE_OPEN: Final = "?"
"""The prefix of the caller in a logged call that is valid only while access control is off."""


@frozen
class Call:
    """A command or query on a `Guarded` object or one of its parts."""

    caller: str
    """The token's `caller_of` hash. Empty for a `Replica` with no token, which has full access."""
    path: tuple[str, ...]
    """The field path to the part being called; empty for the object itself."""
    method: Callable[..., Any]
    """The unbound method, such as `Shop.order` or `Table.get`."""
    arguments: Mapping[str, Any]
    """The arguments by name, including defaults. Do not modify them."""
    root: Any = field(repr=False)
    """The whole replicated object. A watch on a part is woken only by changes to its tables."""
    is_command: bool = False
    at: Moment = Moment()  # noqa: RUF009 - frozen; unlike `NOW`, a check may log it
    """The command's `Moment`, while it is being applied."""
    host: str = ""
    """The client's host, for logs. Empty for a `Replica`, and while a command is applied."""
    term: int = 0
    """The Raft term of a command's log entry, while it is being applied."""
    last_index: int = 0
    """In a query, the last command's `Moment.index`. Changes to it do not wake a watch."""
    new_fields: frozenset[str] = frozenset()
    """In a command, the fields of `root` that some servers still lack. Leave them unchanged. A
    field of a part is named by its path, as in `"jobs.priorities"`."""


class Guarded(ABC):
    """Base class for a replicated object that authorizes its callers; see `Client.with_token`.

    Define `_allows(self, call: Call) -> bool`, which is called before every command and query,
    including calls to parts. Define `_is_operator(self, caller: str) -> bool` to let some callers
    take backups, see the whole state and tracebacks, and manage the servers. By default, no client
    is an operator.

    Both methods must be fast and read-only. They run on only one server, so they need not be
    deterministic. Raise `Denied` to give the caller a reason. Any other exception also denies the
    call.
    """

    __slots__ = ()

    @abstractmethod
    def _allows(self, call: Call) -> bool:
        """Return whether this call may run."""

    def _checks_callers(self) -> bool:
        """Return False while `_allows` treats all callers alike, to spare writes a read barrier.

        Unlike the checks, it may depend only on the state, because all servers ask it.
        """
        return True

    def _is_operator(self, caller: str) -> bool:  # noqa: ARG002 - a default
        """Return whether this caller may read all data and manage the servers."""
        return False

    def _allows_operator(self, caller: str, host: str) -> bool:  # noqa: ARG002 - a default
        """Authorize an operator-only request. Override this to log such requests."""
        return self._is_operator(caller)


def caller_of(token: str) -> str:
    """Return the hash that represents a token in `Call.caller`. Store it instead of the token.

    A client without a token is `caller_of("")`. The hash is unsalted, so a token must be long and
    random, like the result of `secrets.token_urlsafe()`.
    """
    return sha256(token.encode()).hexdigest()[:32]


_CURRENT: Final[ContextVar[Call | None]] = ContextVar("call", default=None)


def current_call() -> Call:
    """Return the call currently running on a `Guarded` object, or raise `RuntimeError`."""
    if (call := _CURRENT.get()) is None:
        raise RuntimeError(
            "no server is running a command or a query of a `Guarded` class: derive the replicated "
            "class from that, and call its methods with `do` or `read`"
        )
    return call


ATTACHMENT: Final[ContextVar[Any]] = ContextVar("attachment", default=None)


def attachment() -> Any:
    """Return the `Replica.attach` value in an access check or query, or None in a command."""
    return ATTACHMENT.get()


def run_as(call: Call, function: Callable[..., R], /, *args: Any, **kwargs: Any) -> R:
    """Call a function with `current_call` set to the given call."""
    token = _CURRENT.set(call)
    try:
        return function(*args, **kwargs)
    finally:
        _CURRENT.reset(token)


def check_call(call: Call) -> None:
    """Raise `Denied` unless the object allows this call."""
    if call.caller:
        name = ".".join((*call.path, call.method.__name__))
        _require(partial(run_as, call, call.root._allows, call), f"call `{name}`")  # noqa: SLF001 - hidden from clients


def is_access_control_off(state: object) -> bool:
    """Return whether this is a guarded object whose checks are currently disabled."""
    return isinstance(state, Guarded) and not state._checks_callers()  # noqa: SLF001 - hidden from clients


def authorized_caller(state: object, logged: str) -> str:
    """Return the caller of a logged call; raise `Denied` if it skipped a required check."""
    if logged.startswith(WHILE_OPEN) and not is_access_control_off(state):
        raise Denied("the servers have just begun to check callers: try again")
    return logged.removeprefix(WHILE_OPEN)


def check_operator(state: object, caller: str, host: str = "") -> None:
    """Raise `Denied` if the object is guarded, and this caller is not one of its operators."""
    if isinstance(state, Guarded) and caller:
        _require(partial(state._allows_operator, caller, host), "act as an operator")  # noqa: SLF001 - hidden from clients


def is_operator(state: object, caller: str) -> bool:
    """Return whether this caller may see tracebacks."""
    try:
        if isinstance(state, Guarded) and caller:
            _require(partial(state._is_operator, caller), "see a traceback")  # noqa: SLF001 - hidden from clients
    except Denied:
        return False
    return True


def _require(rule: Callable[[], bool], action: str) -> None:
    try:
        is_allowed = rule()
    except Denied:
        raise
    except Exception as error:  # noqa: BLE001 - its text may quote the state, so it is not sent
        text = "a caller may not %(action)s, because the class's check has raised %(error)s"
        log_event(ERROR, "guard_failed", text, action=action, error=f"{error!r:.200}")
        is_allowed = False
    if not is_allowed:
        raise Denied(f"this caller may not {action}: use a token that has this right")


# An encoded call is a list of its name and a map of arguments. With a credential, which is a token
# on the network and a caller in the log, it is a list of the credential and the bytes of the call.


def with_credential(credential: str, call: bytes) -> bytes:
    """Add a token or a caller to an encoded call, unless the credential is empty."""
    return cbor2.dumps([credential, call]) if credential else call


def split_credential(data: bytes, loads: Callable[[bytes], Any]) -> tuple[str, Any]:
    """Return the credential of a call, and the decoded call."""
    outer = loads(data)
    if type(outer[1]) is bytes and type(outer[0]) is str:
        return outer[0], loads(outer[1])
    return "", outer
