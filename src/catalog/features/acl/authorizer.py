"""Authorization: the only place that allows or denies requests.

Each request is checked by the agent that executes it. `protected` wraps the methods that answer
requests; without access control nothing is wrapped. The steps are always the same:

1. Find the caller by the token in the request.
2. Compare the permissions that the request declares with the caller's (`Permissions.missing`).
3. Answer the request. If it waits for a change and the token ends meanwhile, it fails at once.
4. If it is a read and the caller's permissions have changed since step 1, repeat step 2.
5. Remove from the result what the caller may not read.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from functools import partial
from hmac import compare_digest
from typing import Any, Final

import trio

import quorum
from catalog.errors import PermissionDenied, TokenNotFound
from catalog.features.acl.agent_tokens import AgentTokens
from catalog.features.acl.audit import Audit
from catalog.features.acl.commands import needs_of_steps
from catalog.features.acl.permissions import Permissions
from catalog.features.acl.requests import AgentToken
from catalog.features.acl.resolver import NOT_FOUND, Caller, Resolver
from catalog.features.acl.rules import Access, Rule
from catalog.features.acl.values import ANONYMOUS
from catalog.features.acl.visible import Filter
from catalog.features.kv.queries import Keys
from catalog.features.queries.requests import ExecuteQuery
from catalog.requests.writes import Write
from catalog.rpc.needs import OPEN, READ, WRITE, Facts, Need
from catalog.rpc.request import CALLER_ADDRESS, Answerer, Handler, Request
from catalog.store.query import Consistency
from catalog.unchecked import replaced
from catalog.values.commands import Batch, Transaction
from catalog.values.results import Applied, Refusal
from catalog.watch.requests import Follow, FollowedNews, FollowKeys, FollowMany

log = logging.getLogger("catalog")

REPORT_SECONDS: Final = 60.0
"""Report-only mode logs the same denial again after this time."""
REPORTS_MAX: Final = 1000
"""Different denials that it logs in this time."""
IMPLICIT: Final = (
    ". The anonymous token is used implicitly when a request does not specify a token."
)


class Authorizer:
    """Checks the requests that an agent executes."""

    def __init__(
        self,
        resolver: Resolver,
        tokens: AgentTokens,
        node: str,
        *,
        audit: Audit,
        report_only: bool = False,
    ) -> None:
        self.resolver = resolver
        """A server replaces it once it has a replica."""
        self._audit = audit
        self.report_only = report_only
        self._tokens = tokens
        rules = Rule("agent", WRITE, node), Rule("node", READ, prefix=True)
        self._recovery = Caller(
            replaced(ANONYMOUS, accessor="agent-recovery"),
            Permissions([("agent recovery", rules)], Access.DENY),
        )
        self._reported: set[str] = set()
        self._reported_until = 0.0

    def protected(
        self,
        handlers: Mapping[type[Request[Any]], Handler],
        facts: Facts,
        server: quorum.Server | None = None,
    ) -> Mapping[type[Request[Any]], Handler]:
        """Return handlers that only answer what the caller may ask for.

        Without a server, these are the handlers of an agent; it passes some requests on to servers,
        which then decide.
        """
        here = tuple(Answerer) if server is not None else (Answerer.AGENT, Answerer.WAN)
        return {
            kind: handler
            if kind.NEEDS is OPEN or kind.ANSWERER not in here
            else partial(self._answer, handler, facts, server)
            for kind, handler in handlers.items()
        }

    def protect(self, handler: Handler, facts: Facts) -> Handler:
        """Return a protected handler for reads that this agent answers in place of a server."""
        return partial(self._answer, handler, facts, None)

    async def _answer(
        self, handler: Handler, facts: Facts, server: quorum.Server | None, request: Request[Any]
    ) -> Any:
        if server is not None and not server.is_leader and _needs_leader(request):
            raise quorum.NotLeader(server.leader)  # only the leader decides, and only once
        caller = await self._caller(request)
        if caller.permissions.missing(request.NEEDS.find(request, facts)) is not None:
            caller = await self._caller(request, fresh=True)  # it may just have been granted
        elif not self._audit.enabled:
            return await self._execute(handler, facts, request, caller)
        if isinstance(request, Write) and isinstance(request.command, Batch | Transaction):
            return await self._write(handler, facts, request, caller)
        self._check(request, facts, caller)
        return await self._execute(handler, facts, request, caller)

    async def _execute(
        self, handler: Handler, facts: Facts, request: Request[Any], caller: Caller
    ) -> Any:
        """Answer a permitted request, without the parts that the caller may not read."""
        # The names of folders must come from the keys that remain after filtering.
        asked = replaced(request, separator="") if isinstance(request, Keys) else request
        if isinstance(request, FollowMany) and request.push is not None:
            asked = replaced(request, push=partial(self._push, facts, request))
        waits = bool(request.patience and request.REPEATABLE)
        result = await (self._wait(handler, asked) if waits else handler(asked))
        if waits or request.ANSWERER is Answerer.SERVER:
            before, caller = caller, await self._caller(request)
            if caller is not before:
                self._check(request, facts, caller)
        if isinstance(request, FollowMany):
            return self._permitted_news(result, facts, request, caller)
        if isinstance(request, ExecuteQuery) and result.value and result.value.query.token:
            caller = await self.resolver.find(result.value.query.token)
        seen = Filter(caller, facts.node, request, self.report_only)
        shown = seen.apply(result)
        if seen.hidden and self.report_only:
            self._report(request, str(_denied(seen.hidden, caller)))
        return shown

    async def permissions(self, request: Request[Any]) -> Permissions:
        """Return the permissions of a request's sender."""
        return (await self._caller(request)).permissions

    async def _caller(self, request: Request[Any], *, fresh: bool = False) -> Caller:
        secret = request.acl_token or ANONYMOUS.secret
        recovery = self._tokens.get(AgentToken.RECOVERY)
        if recovery and compare_digest(secret.encode(), recovery.encode()):
            return self._recovery
        try:
            return await self.resolver.find(secret, fresh=fresh)
        except TokenNotFound:
            decision = "reported" if self.report_only else "denied"
            self._audit.write(request, None, (), decision)
            if not self.report_only:
                raise
        self._report(request, "its token does not exist")
        return await self.resolver.find(ANONYMOUS.secret)

    async def _wait(self, handler: Handler, request: Request[Any]) -> Any:
        """Answer a request that may wait for a change; fail as soon as its token ends."""
        if self.report_only:
            return await handler(request)
        with trio.CancelScope() as scope:
            secret = request.acl_token or ANONYMOUS.secret
            with self.resolver.watching(secret, scope.cancel):
                return await handler(request)
        raise TokenNotFound(NOT_FOUND)

    def _check(self, request: Request[Any], facts: Facts, caller: Caller) -> None:
        if error := self._error(request, tuple(request.NEEDS.find(request, facts)), caller):
            raise error

    def _error(
        self, request: Request[Any], needs: Sequence[Need], caller: Caller, command: object = None
    ) -> PermissionDenied | None:
        """Record the decision about a request, or one of its commands; `None`: carry it out."""
        need = caller.permissions.missing(needs)
        if need is None:
            self._audit.write(request, caller, needs, "allowed", command)
            return None
        error = _denied(need, caller)
        enforced = not self.report_only or need.resource == "acl"
        self._audit.write(request, caller, needs, "denied" if enforced else "reported", command)
        if enforced:
            return error
        self._report(request, str(error))
        return None

    def _report(self, request: Request[Any], why: str) -> None:
        if trio.current_time() >= self._reported_until:
            self._reported, self._reported_until = set(), trio.current_time() + REPORT_SECONDS
        why = why.removeprefix("Permission denied: ").removesuffix(IMPLICIT)
        source = CALLER_ADDRESS.get() or "this agent"
        line = f"{type(request).__name__} would be denied: {why} (from {source})"
        if line not in self._reported and len(self._reported) < REPORTS_MAX:
            self._reported.add(line)
            log.warning("%s", line)

    async def _write(
        self, handler: Handler, facts: Facts, request: Write, caller: Caller
    ) -> Applied:
        """Carry out the permitted commands of a batch, or a transaction if all are permitted."""
        command = request.command
        assert isinstance(command, Batch | Transaction), "others have one part"
        steps = command.commands if isinstance(command, Batch) else command.steps
        errors = [
            self._error(request, needs, caller, step)
            for step, needs in zip(steps, needs_of_steps(steps, facts), strict=True)
        ]
        done = Applied(0)
        if not any(errors):
            whole: Applied = await self._execute(handler, facts, request, caller)
            return whole
        if isinstance(command, Batch) and not all(errors):
            rest = [one for one, error in zip(command.commands, errors, strict=True) if not error]
            permitted = replaced(request, entry=Write(Batch(rest)).entry)
            done = await self._execute(handler, facts, permitted, caller)
        answers = iter(done.parts)
        parts = tuple(
            next(answers, Applied(done.index))
            if error is None
            else Applied(done.index, Refusal.DENIED, str(error))
            for error in errors
        )
        first = next(part for part in parts if not part.ok)
        return Applied(done.index, first.refusal, first.detail, parts)

    async def _push(self, facts: Facts, request: FollowMany, found: FollowedNews) -> None:
        """Pass on what the caller may read of a partial result, by its present permissions."""
        assert request.push is not None, "the caller accepts partial results"
        await request.push(self._permitted_news(found, facts, request, await self._caller(request)))

    def _permitted_news(
        self, found: FollowedNews, facts: Facts, request: FollowMany, caller: Caller
    ) -> FollowedNews:
        """Decide about each result: a server keeps subscriptions for longer than one request."""
        follows: list[tuple[int, Request[Any]]] = [
            *((number, Follow(news.update.name, None)) for number, news in found.services),
            *((number, FollowKeys(news.update.prefix, None)) for number, news in found.prefixes),
        ]
        denied = {
            number: str(error)
            for number, one in follows
            if (error := self._error(request, tuple(one.NEEDS.find(one, facts)), caller, one))
        }
        return replaced(
            found,
            services=tuple(one for one in found.services if one[0] not in denied),
            prefixes=tuple(one for one in found.prefixes if one[0] not in denied),
            denied=tuple(denied.items()),
        )


def _needs_leader(request: Request[Any]) -> bool:
    stale = getattr(request, "consistency", None) is Consistency.STALE
    return request.ANSWERER is Answerer.LEADER and not stale


def _denied(need: Need, caller: Caller) -> PermissionDenied:
    """Return the error in Consul's words, by which clients recognise it."""
    anonymous = caller.token.accessor == ANONYMOUS.accessor
    who = "anonymous token" if anonymous else f"token with AccessorID '{caller.token.accessor}'"
    return PermissionDenied(
        f"Permission denied: {who} lacks permission {need}{IMPLICIT if anonymous else ''}"
    )
