"""`Replica`, `serve` and `open_replica` of `quorum.blocking`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Concatenate, Final, Generic, ParamSpec, TypeVar

from quorum._calls.blocking import Watch, wait_undoable_call
from quorum._client.client import S
from quorum._replica.batches import Postponed
from quorum._replica.replica import Replica as TrioReplica
from quorum._replica.replica import open_replica as trio_open_replica
from quorum._replica.serve import serve as trio_serve
from quorum._server.blocking import Closable, Server
from quorum._server.facade import make_error
from quorumkit._bridge.callers import Facade, immediate
from quorumkit._bridge.from_threads import ThreadCallers, ThreadWatch, opener

P = ParamSpec("P")
T = TypeVar("T")


class Replica(Closable, Facade[ThreadCallers, TrioReplica[S]], Generic[S]):
    """A replicated object; see `quorum.Replica`. Created by `serve` and `open_replica`."""

    if not TYPE_CHECKING:
        __getattr__ = TrioReplica.__getattr__

    @property
    def server(self) -> Server:
        """The local server, which exposes the leader, members and statistics."""
        return Server(self.callers, self.inner.server)

    def do(
        self, command: Callable[Concatenate[S, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Apply a command exactly once on every server, and return its local result.

        If the caller is cancelled, the command is applied at most once, possibly later.

        Raises:
            TypeError: the object has no such command, or an argument cannot be encoded; nothing was
                written.
            ValueError: the command, an argument or a nested value needs a version that the cluster
                does not use yet, or the command exceeds `Config.command_bytes_max`; nothing was
                written.
            CommandFailed: the method raised an exception, as it did on every server. The error is
                also an instance of that exception's class.
            AppliedWithoutResult: the command was applied, but its result is too large or cannot be
                serialized faithfully.
            Overloaded: the cluster is too busy to answer in time; nothing was written.
            Unavailable: the call timed out; nothing was written.
            Indeterminate: the call timed out; the command may have been applied, or may still be.
            Stopped: the local server has stopped; the message states the command's outcome.

        """
        if self.inner._caller:  # noqa: SLF001 - its facade
            return self.callers.run(lambda: self.inner.do(command, *args, **kwargs))
        return self.callers.submit(self.inner._write(command, args, kwargs))  # noqa: SLF001 - its facade

    def do_or_undo(
        self,
        act: Callable[[TrioReplica[S]], Awaitable[T]],
        undo: Callable[[TrioReplica[S], T], Awaitable[object]],
    ) -> T:
        """Return the result of `act`, or pass it to `undo` if the caller has stopped waiting.

        Use this for commands that acquire something, as `wait_item` and `hold` do. Both functions
        receive a replica whose `do` has no timeout, and keep running in the background if the
        caller is cancelled or gets `Indeterminate`. They fail only if this server stops or stays
        partitioned until its session expires. They always run in trio. If `act` cannot start in
        time, the caller gets `Overloaded` or `Unavailable`.
        """
        return wait_undoable_call(self.callers, self.inner._undoable_call(act, undo))  # noqa: SLF001 - its facade

    def read(
        self, query: Callable[Concatenate[S, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Perform a linearizable read: call `query` on the object and return its result.

        The read reflects every command that completed before it began. `query` is a read-only
        method, or any function that takes the object. The result is a copy, so modifying it does
        not affect the object. Raises `Unavailable` on timeout, and `Stopped` if the server has
        stopped.
        """
        if not self.inner._in_thread:  # noqa: SLF001 - its facade
            return self.callers.submit(self.inner._read(query, args, kwargs))  # noqa: SLF001 - its facade
        return self.callers.run(lambda: self.inner.read(query, *args, **kwargs), writes=False)

    def read_stale(
        self, query: Callable[Concatenate[S, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call `query` on the local object, which may be stale, and return its result.

        This works without a quorum. A restarted server never returns an older state than it did
        before, and waits if it has to fetch that state from the leader. Raises `StateDiverged`
        while the state is known to be wrong, and `Stopped` if the server has stopped.
        """
        finish: Callable[[], Awaitable[T]] = partial(self.inner.read_stale, query, *args, **kwargs)
        if not self.inner._stale_read_waits:  # noqa: SLF001 - its facade
            ask = partial(self.inner._run_query, query, args, kwargs)  # noqa: SLF001 - its facade
            try:
                return self.callers.wait(immediate(ask))
            except Postponed as postponed:
                finish = postponed.finish
        return self.callers.run(finish, writes=False)

    def read_stale_with_age(
        self, query: Callable[Concatenate[S, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[T, float]:
        """Return the result of `read_stale` and an upper bound on its staleness, in seconds.

        The result reflects every write older than this age. The age stays below about a second
        while the server can reach a quorum, and grows otherwise. It is infinite if unknown, as
        after a restart without a quorum.
        """
        return self.callers.run(
            lambda: self.inner.read_stale_with_age(query, *args, **kwargs), writes=False
        )

    def watch(
        self, query: Callable[Concatenate[S, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Watch[T]:
        """Yield the result of `query` on the local object, now and whenever it changes.

            for total in replica.watch(lambda counter: counter.total): ...

        Rapid changes may be coalesced, but the latest result is always delivered.

        The watch survives outages. While this server cannot reach a quorum, the watch's `connected`
        is false and its last result may be stale.
        """
        return ThreadWatch(self.callers, self.inner.watch(query, *args, **kwargs))

    def is_ready(self) -> bool:
        """Return whether this server is a fully working member. Use it for readiness probes."""
        return self.server.is_ready()

    def with_token(self, token: str) -> Replica[S]:
        """Return a replica whose calls a `Guarded` class authorizes against this token.

        As with a client, queries must be public methods and calls may raise `Denied`. Access
        through `server` is not checked.
        """
        return Replica(self.callers, self.inner.with_token(token))

    def part(self, choose: Callable[[S], T]) -> Replica[T]:
        """Return a replica of the object in one field, with the same interface as the whole.

        For example, `replica.part(lambda app: app.lock)` returns a lock.
        """
        return Replica(self.callers, self.inner.part(choose))


serve: Final = opener(trio_serve, Replica, make_error)
open_replica: Final = opener(trio_open_replica, Replica, make_error)
