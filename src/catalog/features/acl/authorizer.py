"""Authorization: the only place that allows or denies requests.

Each request is checked by the agent that executes it. `protected` wraps the methods that answer
requests; without access control nothing is wrapped. The steps are always the same:

1. Find the caller by the token in the request.
2. Compare the permissions that each part of the request declares with the caller's.
3. Answer the request. If it waits for a change and the token ends meanwhile, it fails at once.
4. If it is a read, repeat steps 1 and 2: the state and the permissions may have changed.
5. Remove from the result what the caller may not read.

The authorizer knows no single request, command or result; see `catalog.rpc.needs`.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from functools import partial
from hmac import compare_digest
from typing import Any, Final

import trio

import quorum
from catalog.errors import PermissionDenied, TokenNotFound
from catalog.features.acl.agent_tokens import AgentTokens
from catalog.features.acl.audit import Audit
from catalog.features.acl.permissions import Permissions
from catalog.features.acl.requests import AgentToken
from catalog.features.acl.resolver import NOT_FOUND, Holder, Resolver
from catalog.features.acl.rules import Rule
from catalog.features.acl.values import ANONYMOUS
from catalog.features.queries.requests import ExecuteQuery
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.rpc.needs import OPEN, READ, WRITE, Access, Caller, Need
from catalog.rpc.request import CALLER_ADDRESS, Answerer, Handler, Push, Request, Streaming
from catalog.store.query import Consistency
from catalog.unchecked import replaced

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
        self.node = node
        self.audit = audit
        self.features: Mapping[type, str] = {}
        """The name of the feature that declares each request and command."""
        self.report_only = report_only
        self._tokens = tokens
        rules = Rule("agent", WRITE, node), Rule("node", READ, prefix=True)
        self._recovery = Holder(
            replaced(ANONYMOUS, accessor="agent-recovery"),
            Permissions([("agent recovery", rules)], Access.DENY),
        )
        self._reported: set[str] = set()
        self._reported_until = 0.0

    def protected(
        self,
        handlers: Mapping[type[Request[Any]], Handler],
        facts: Any,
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

    def protect(self, handler: Handler, facts: Any) -> Handler:
        """Return a protected handler for reads that this agent answers in place of a server."""
        return partial(self._answer, handler, facts, None)

    async def _answer(
        self, handler: Handler, facts: Any, server: quorum.Server | None, request: Request[Any]
    ) -> Any:
        if server is not None and not server.is_leader and _needs_leader(request):
            raise quorum.NotLeader(server.leader)  # only the leader decides, and only once
        caller = CheckedCaller(self, request, await self._holder(request))
        parts = request.parts(facts)
        if caller.lacks(parts):  # the permission may just have been granted
            caller.holder = await self._holder(request, fresh=True)
            parts = request.parts(facts)
        denials = [caller.denial(*part) for part in parts]
        asked = replaced(request, caller=caller)
        if any(denials):
            return await asked.answer_denied(
                denials, partial(self._execute, handler, facts, caller)
            )
        return await self._execute(handler, facts, caller, asked)

    async def _execute(
        self, handler: Handler, facts: Any, caller: CheckedCaller, request: Request[Any]
    ) -> Any:
        """Answer a permitted request, without the parts that the caller may not read."""
        if isinstance(request, Streaming) and request.push is not None:
            request = replaced(request, push=partial(self._push, caller, request.push))
        waits = bool(request.patience and request.REPEATABLE)
        result = await (self._wait(handler, request) if waits else handler(request))
        if waits or request.ANSWERER is Answerer.SERVER:
            before, caller.holder = caller.holder, await self._holder(request)
            if caller.lacks(parts := request.parts(facts)):
                for part in parts:
                    if error := caller.denial(*part):
                        raise error
            if caller.holder is not before and caller.asked and not isinstance(request, Streaming):
                caller.hidden = None  # the handler has filtered by the earlier permissions
                result = await handler(replaced(request, wait=INTERVAL_SECONDS_MIN))
        if isinstance(request, ExecuteQuery) and result.value and result.value.query.token:
            caller.holder = await self.resolver.find(result.value.query.token)
        shown = caller.visible(result)
        if caller.hidden and self.report_only:
            self.report(request, str(_denied(caller.hidden, caller.holder)))
        return shown

    async def _push(self, caller: CheckedCaller, push: Push, partial_result: object) -> None:
        """Pass on what the caller may read of a partial result, by its present permissions."""
        caller.holder = await self._holder(caller.request)
        await push(caller.visible(partial_result))

    async def permissions(self, request: Request[Any]) -> Permissions:
        """Return the permissions of a request's sender."""
        return (await self._holder(request)).permissions

    async def _holder(self, request: Request[Any], *, fresh: bool = False) -> Holder:
        secret = request.acl_token or ANONYMOUS.secret
        recovery = self._tokens.get(AgentToken.RECOVERY)
        if recovery and compare_digest(secret.encode(), recovery.encode()):
            return self._recovery
        try:
            return await self.resolver.find(secret, fresh=fresh)
        except TokenNotFound:
            decision = "reported" if self.report_only else "denied"
            self.audit.write(request, None, (), decision)
            if not self.report_only:
                raise
        self.report(request, "its token does not exist")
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

    def report(self, request: Request[Any], why: str) -> None:
        """Log that a request would be denied, unless the same was logged a short while ago."""
        if trio.current_time() >= self._reported_until:
            self._reported, self._reported_until = set(), trio.current_time() + REPORT_SECONDS
        why = why.removeprefix("Permission denied: ").removesuffix(IMPLICIT)
        source = CALLER_ADDRESS.get() or "this agent"
        line = f"{type(request).__name__} would be denied: {why} (from {source})"
        if line not in self._reported and len(self._reported) < REPORTS_MAX:
            self._reported.add(line)
            log.warning("%s", line)


class CheckedCaller(Caller):
    """The sender of one request, with the permissions of its token; see `Caller`."""

    def __init__(self, authorizer: Authorizer, request: Request[Any], holder: Holder) -> None:
        self.agent = authorizer.node
        self.accessor = holder.token.accessor
        self.request = request
        self.holder = holder
        self.hidden: Need | None = None
        """The first permission for lack of which something was hidden."""
        self.asked = False
        """True once a result may depend on the permissions."""
        self._authorizer = authorizer

    @property
    def filtered(self) -> bool:
        """Anonymous callers must not learn that there is more."""
        told = not self._authorizer.report_only and self.accessor != ANONYMOUS.accessor
        return told and self.hidden is not None

    def may(self, need: Need) -> bool:
        """See `Caller.may`."""
        self.asked = True
        needs = self._named(self.request, (need,))
        return self.holder.permissions.missing(needs) is None or not self._enforces(need)

    def may_read(self, resource: str, name: str = "") -> bool:
        """See `Caller.may_read`."""
        self.asked = True
        shown = self.holder.permissions.allows(resource, READ, name)
        if not shown and self.hidden is None:
            self.hidden = Need(resource, READ, name)
        return shown or self._authorizer.report_only

    def reads_all(self, *resources: str) -> bool:
        """See `Caller.reads_all`."""
        self.asked = True
        return all(map(self.holder.permissions.reads_all, resources))

    def visible(self, value: Any) -> Any:
        """See `Caller.visible`."""
        kind = type(value)
        if kind is tuple or kind is list:
            shown = ((one, self.visible(one)) for one in value)
            return kind(new for old, new in shown if new is not None or old is None)
        if kind is dict:
            named = ((name, one, self.visible(one)) for name, one in value.items())
            return {name: new for name, old, new in named if new is not None or old is None}
        rule = getattr(kind, "visible_to", None)
        return value if rule is None else rule(value, self)

    def lacks(self, parts: Iterable[tuple[object, Iterable[Need]]]) -> bool:
        """Return true if a permission for any of these parts is missing."""
        missing = self.holder.permissions.missing
        return any(missing(self._named(*part)) for part in parts)

    def denial(self, subject: object, needs: Iterable[Need]) -> PermissionDenied | None:
        """See `Caller.denial`."""
        authorizer, holder, needs = self._authorizer, self.holder, self._named(subject, needs)
        need = holder.permissions.missing(needs)
        if need is None:
            authorizer.audit.write(self.request, holder, needs, "allowed", subject)
            return None
        # In report-only mode, a permission that is not enforced must not mask one that is.
        enforced = holder.permissions.missing(filter(self._enforces, needs))
        decision = "denied" if enforced else "reported"
        authorizer.audit.write(self.request, holder, needs, decision, subject)
        if enforced:
            return _denied(enforced, holder)
        authorizer.report(self.request, str(_denied(need, holder)))
        return None

    def _enforces(self, need: Need) -> bool:
        return not self._authorizer.report_only or need.resource == "acl"

    def _named(self, subject: object, needs: Iterable[Need]) -> list[Need]:
        """Fill in the names that a `Need` may leave out."""
        named = []
        for need in needs:
            if need.name or need.below or need.resource not in ("agent", "feature"):
                named.append(need)
            elif need.resource == "agent":
                named.append(replaced(need, name=self.agent))
            else:
                named.append(replaced(need, name=self._authorizer.features.get(type(subject), "")))
        return named


def _needs_leader(request: Request[Any]) -> bool:
    stale = getattr(request, "consistency", None) is Consistency.STALE
    return request.ANSWERER is Answerer.LEADER and not stale


def _denied(need: Need, holder: Holder) -> PermissionDenied:
    """Return the error in Consul's words, by which clients recognise it."""
    anonymous = holder.token.accessor == ANONYMOUS.accessor
    who = "anonymous token" if anonymous else f"token with AccessorID '{holder.token.accessor}'"
    return PermissionDenied(
        f"Permission denied: {who} lacks permission {need}{IMPLICIT if anonymous else ''}"
    )
