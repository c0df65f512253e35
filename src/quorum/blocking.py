"""`quorum` for synchronous code: the same names, and each method blocks until it has its result.

    with quorum.blocking.serve(Counter()) as counter:
        with quorum.blocking.fail_after(5.0):
            counter.do(Counter.add, 5)

Any thread may call. One thread of this process runs trio for all its servers. Their state machines
live there, so read your own in `server.look(...)`. Threads cannot be cancelled: when a server
fails, its methods raise the error, and so does the end of its `with` block. See
`docs/raft/event-loops.md`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar

import quorum
from quorum.calls.undo import Claim
from quorum.facades import ClientFacade, ServerFacade, make_error
from quorum.machine.state_machine import succeeded
from quorum.remote.client import BlockingWatch, OpenClient
from quorum.remote.core.requests import RemoteCall
from quorum.remote.drivers.on_threads import ThreadDriver
from quorum.remote.service import accept_clients
from quorumkit.bridge.callers import Facade, as_async, immediate
from quorumkit.bridge.from_threads import (
    ThreadCallers,
    ThreadWatch,
    blocking,
    fail_after,
    opener,
    within,
)
from quorumkit.bridge.portal import Reply

__all__ = [
    "Client",
    "Replica",
    "Server",
    "accept_clients",
    "connect",
    "fail_after",
    "open_replica",
    "open_server",
    "serve",
    "serve_and_connect",
    "within",
]

P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")


def _submit(server: quorum.Server, command: bytes, reply: Reply[Any]) -> None:
    server.submit(command).then(reply)


def _wait_claim(callers: ThreadCallers, claim: Claim[T]) -> T:
    """Return the result of a claim. Undo it if the caller gives up.

    That includes a timeout while the result is crossing from the trio thread.
    """
    try:
        return callers.run(claim.wait)
    except BaseException:
        if not callers.portal.ended:
            callers.portal.call_soon(claim.abandon)
        raise


class _Closable:
    callers: ThreadCallers

    def close(self) -> None:
        """Undo `open()`. If the server has failed, raise its error."""
        self.callers.opening.close()


class Server(_Closable, ServerFacade[ThreadCallers]):
    """A running server; see `quorum.Server`. Made by `open_server`."""

    def propose(self, command: bytes) -> Any:
        """See `quorum.Server.propose`."""
        return succeeded(self.callers.wait(partial(_submit, self.inner, command)))

    def look(self, function: Callable[[], T]) -> T:
        """See `quorum.Server.look`. Unless the machine has a thread, the function must not wait."""
        if self._has_thread:
            return self.callers.run(lambda: self.inner.look(function), writes=False)
        return self.callers.wait(immediate(function))

    propose_many = blocking(quorum.Server.propose_many)
    read_barrier = blocking(quorum.Server.read_barrier, writes=False)
    change_members = blocking(quorum.Server.change_members)
    add_member = blocking(quorum.Server.add_member)
    remove_member = blocking(quorum.Server.remove_member)
    replace_member = blocking(quorum.Server.replace_member)
    upgrade = blocking(quorum.Server.upgrade)
    transfer_leadership = blocking(quorum.Server.transfer_leadership)
    take_snapshot = blocking(quorum.Server.take_snapshot, writes=False)
    backup = blocking(quorum.Server.backup, writes=False)
    statistics = blocking(as_async(quorum.Server.statistics), writes=False)
    counters = blocking(as_async(quorum.Server.counters), writes=False)
    wait_applied = blocking(quorum.Server.wait_applied, writes=False)
    is_ready = blocking(quorum.Server.is_ready, writes=False)
    wait_leader = blocking(quorum.Server.wait_leader, writes=False)
    wait_role_change = blocking(quorum.Server.wait_role_change, writes=False)


class Replica(_Closable, Facade[ThreadCallers, quorum.Replica[S]], Generic[S]):
    """A replicated object; see `quorum.Replica`. Made by `serve` and `open_replica`."""

    if not TYPE_CHECKING:
        __getattr__ = quorum.Replica.__getattr__

    @property
    def server(self) -> Server:
        """See `quorum.Replica.server`."""
        return Server(self.callers, self.inner.server)

    def do(self, command: Callable[Concatenate[S, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See `quorum.Replica.do`."""
        return self.callers.submit(self.inner._write(command, args, kwargs))  # noqa: SLF001 - its facade

    def do_or_undo(
        self,
        act: Callable[[quorum.Replica[S]], Awaitable[T]],
        undo: Callable[[quorum.Replica[S], T], Awaitable[object]],
    ) -> T:
        """See `quorum.Replica.do_or_undo`. Both functions run in the trio thread."""
        return _wait_claim(self.callers, self.inner._claim(act, undo))  # noqa: SLF001 - its facade

    def read(
        self, question: Callable[Concatenate[S, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """See `quorum.Replica.read`."""
        if not self.inner._in_thread:  # noqa: SLF001 - its facade
            return self.callers.submit(self.inner._read(question, args, kwargs))  # noqa: SLF001 - its facade
        return self.callers.run(lambda: self.inner.read(question, *args, **kwargs), writes=False)

    def peek(
        self, question: Callable[Concatenate[S, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """See `quorum.Replica.look`. Here `peek` and `look` are the same."""
        if self.inner._look_waits:  # noqa: SLF001 - its facade
            return self.callers.run(
                lambda: self.inner.look(question, *args, **kwargs), writes=False
            )
        return self.callers.wait(immediate(lambda: self.inner.peek(question, *args, **kwargs)))

    look = peek

    def watch(
        self, question: Callable[Concatenate[S, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> ThreadWatch[T]:
        """See `quorum.Replica.watch`."""
        return ThreadWatch(self.callers, self.inner.watch(question, *args, **kwargs))

    def is_ready(self) -> bool:
        """See `quorum.Server.is_ready`."""
        return self.server.is_ready()

    def part(self, choose: Callable[[S], T]) -> Replica[T]:
        """See `quorum.Replica.part`."""
        return Replica(self.callers, self.inner.part(choose))


class Client(ClientFacade[ThreadCallers]):
    """A client that is not a cluster member; see `quorum.Client`. `connect` creates it.

    In a forked process, such as a web server's worker, it connects again by itself.
    """

    def close(self) -> None:
        """Undo `open()`. In a forked process, this does not affect the parent."""
        if not self._close_inherited():
            self.callers.opening.close()

    def do(self, command: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See `quorum.Client.do`."""
        client, driver = self._local(_new_driver)
        return self._run(driver, client._write(command, args, kwargs))  # noqa: SLF001 - its facade

    def do_or_undo(
        self,
        act: Callable[[quorum.Client], Awaitable[T]],
        undo: Callable[[quorum.Client, T], Awaitable[object]],
    ) -> T:
        """See `quorum.Client.do_or_undo`. Both functions run in the trio thread."""
        return _wait_claim(self.callers, self.inner._claim(act, undo))  # noqa: SLF001 - its facade

    def read(self, query: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See `quorum.Client.read`."""
        client, driver = self._local(_new_driver)
        return self._run(driver, client._read(query, args, kwargs))  # noqa: SLF001 - its facade

    def look(self, query: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See `quorum.Client.look`."""
        client, driver = self._local(_new_driver)
        return self._run(driver, client._read(query, args, kwargs, stale=True))  # noqa: SLF001 - its facade

    def watch(
        self, query: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> BlockingWatch[T]:
        """See `quorum.Client.watch`."""
        return BlockingWatch(*self.inner._watch(query, args, kwargs), self._poll)  # noqa: SLF001 - its facade

    def part(self, choose: Callable[[Any], object]) -> Client:
        """See `quorum.Client.part`."""
        return Client(self.callers, self.inner.part(choose))

    def _poll(self, call: RemoteCall[T]) -> T:
        return self._run(self._local(_new_driver)[1], call)

    def _run(self, driver: ThreadDriver | None, call: RemoteCall[T]) -> T:
        callers = self._current[0]
        callers.check_thread()
        if driver is not None and not driver.is_in_this_thread:
            return driver.run(call)
        callers.run(partial(self.inner._shared.driver.wait, call), writes=call.writes)  # noqa: SLF001 - its facade
        return call.result()

    backup = blocking(quorum.Client.backup, writes=False)
    upgrade = blocking(quorum.Client.upgrade)
    is_ready = blocking(quorum.Client.is_ready, writes=False)
    status = blocking(quorum.Client.status, writes=False)
    add_member = blocking(quorum.Client.add_member)
    remove_member = blocking(quorum.Client.remove_member)
    replace_member = blocking(quorum.Client.replace_member)
    transfer_leadership = blocking(quorum.Client.transfer_leadership)


def _new_driver(shared: OpenClient, _callers: ThreadCallers) -> ThreadDriver:
    return ThreadDriver(shared.new_core)


connect = opener(quorum.connect, Client, make_error)
serve = opener(quorum.serve, Replica, make_error)
serve_and_connect = opener(quorum.serve_and_connect, Client, make_error)
open_server = opener(quorum.open_server, Server, make_error)
open_replica = opener(quorum.open_replica, Replica, make_error)
