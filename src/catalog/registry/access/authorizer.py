"""Authorization: the only place that allows or denies requests.

Each request is checked by the agent that executes it. The steps are always the same:

1. Find the caller by the token in the request.
2. Compare the permissions that each part of the request declares with the caller's.
3. Answer the request. If it waits for a change and the token ends meanwhile, it fails at once.
4. If it is a read, repeat steps 1 and 2: the state and the permissions may have changed.
5. Remove from the result what the caller may not read.

The authorizer knows no single request, command or result; see `catalog.needs`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from hmac import compare_digest
from logging import WARNING
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import trio

from catalog.errors import PermissionDenied, TokenNotFound
from catalog.node.access.agent_tokens import AgentTokens
from catalog.registry.access.audit import Audit
from catalog.registry.access.permissions import Permissions
from catalog.features.acl.requests import AgentToken
from catalog.features.acl.resolver import NOT_FOUND, Holder, Resolver
from catalog.registry.access.rules import Rule
from catalog.registry.access.values import ANONYMOUS
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.log import log_event
from catalog.needs import READ, WRITE, Access, Caller, Need
from catalog.rpc.request import CALLER_ADDRESS, Answerer, Handler, Push, Request, Streaming
from catalog.unchecked import evolve_unchecked
from catalog.store.query import request_class

if TYPE_CHECKING:
    from catalog.node.running import RunningNode
    from catalog.node.server import RunningServer


Place: TypeAlias = "RunningNode | RunningServer"
"""The node or the server that executes a request; see `Needs`."""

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
        self, node: RunningNode, resolver: Callable[[], Resolver], tokens: AgentTokens, audit: Audit
    ) -> None:
        self.agent = node.name
        self.audit = audit
        self.features = {
            kind: feature.name
            for feature in node.features
            for kind in (*feature.commands, *map(request_class, feature.queries), *feature.requests)
        }
        """The name of the feature that declares each type of command and request."""
        self.report_only = node.config.acl.report_only
        self._resolver = resolver
        """Returns the present resolver: a server gets a better one with its replica."""
        self._tokens = tokens
        rules = Rule("agent", WRITE, node.name), Rule("node", READ, prefix=True)
        self._recovery = Holder(
            evolve_unchecked(ANONYMOUS, accessor="agent-recovery"),
            Permissions([("agent recovery", rules)], Access.DENY),
        )
        self._reported: set[str] = set()
        self._reported_until = 0.0

    async def caller(self, request: Request[Any]) -> CheckedCaller:
        """Return the sender of a request; raise `TokenNotFound` if its token does not exist."""
        return CheckedCaller(self, request, await self._holder(request))

    async def answer(self, handler: Handler, place: Place, request: Request[Any]) -> Any:
        """Answer a request as far as its sender may ask for it; else raise `PermissionDenied`."""
        caller = await self.caller(request)
        parts, asked = request.parts(place), evolve_unchecked(request, caller=caller)
        if caller.lacks(parts):  # the permission may just have been granted
            caller.holder = await self._holder(request, fresh=True)
            parts = request.parts(place)
        elif not self.audit.enabled:
            return await self._execute(handler, place, caller, asked)
        denials = [caller.denial(*part) for part in parts]
        if any(denials):
            return await asked.answer_denied(
                denials, partial(self._execute, handler, place, caller)
            )
        return await self._execute(handler, place, caller, asked)

    async def _execute(
        self, handler: Handler, place: Place, caller: CheckedCaller, request: Request[Any]
    ) -> Any:
        """Answer a permitted request, without the parts that the caller may not read."""
        if isinstance(request, Streaming) and request.push is not None:
            request = evolve_unchecked(request, push=partial(self._push, caller, request.push))
        waits = bool(request.wait_seconds and request.REPEATABLE)
        result = await (self._wait(handler, request) if waits else handler(request))
        if waits or (request.REPEATABLE and request.ANSWERER is Answerer.SERVER):
            before, caller.holder = caller.holder, await self._holder(request)
            if caller.lacks(parts := request.parts(place)):
                for part in parts:
                    if error := caller.denial(*part):
                        raise error
            if caller.holder is not before and caller.asked and not isinstance(request, Streaming):
                caller.hidden = None  # the handler has filtered by the earlier permissions
                result = await handler(evolve_unchecked(request, wait=INTERVAL_SECONDS_MIN))
        return caller.visible(result)

    async def _push(self, caller: CheckedCaller, push: Push, partial_result: object) -> None:
        """Pass on what the caller may read of a partial result, by its present permissions."""
        caller.holder = await self._holder(caller.request)
        await push(caller.visible(partial_result))

    async def _holder(self, request: Request[Any], *, fresh: bool = False) -> Holder:
        secret = request.acl_token or ANONYMOUS.secret
        recovery = self._tokens.get(AgentToken.RECOVERY)
        if recovery and compare_digest(secret.encode(), recovery.encode()):
            return self._recovery
        try:
            return await self._resolver().find(secret, fresh=fresh)
        except TokenNotFound:
            decision = "reported" if self.report_only else "denied"
            self.audit.write(request, None, (), decision)
            if not self.report_only:
                raise
        self.report(request, "its token does not exist")
        return await self._resolver().find(ANONYMOUS.secret)

    async def _wait(self, handler: Handler, request: Request[Any]) -> Any:
        """Answer a request that may wait for a change; fail as soon as its token ends."""
        if self.report_only:
            return await handler(request)
        with trio.CancelScope() as scope:
            secret = request.acl_token or ANONYMOUS.secret
            with self._resolver().watching(secret, scope.cancel):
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
            log_event(WARNING, "denied", "%(reason)s", reason=line)


class CheckedCaller(Caller):
    """The sender of one request, with the permissions of its token; see `Caller`."""

    def __init__(self, authorizer: Authorizer, request: Request[Any], holder: Holder) -> None:
        self.agent = authorizer.agent
        self.accessor = holder.token.accessor
        self.request = request
        self.holder = holder
        self.hidden: Need | None = None
        """The first permission for lack of which something was hidden."""
        self.asked = False
        """True once a result may depend on the permissions."""
        self._authorizer = authorizer
        self._is_told = self.accessor != ANONYMOUS.accessor

    @property
    def fingerprint(self) -> int:
        """See `Caller.fingerprint`."""
        return 0 if self._authorizer.report_only else self.holder.permissions.fingerprint

    @property
    def filtered(self) -> bool:
        """Anonymous callers must not learn that there is more."""
        return self._is_told and not self._authorizer.report_only and self.hidden is not None

    def disclose(self) -> None:
        """See `Caller.disclose`."""
        self._is_told = True

    def may(self, need: Need) -> bool:
        """See `Caller.may`."""
        self.asked = True
        needs = self._named(self.request, (need,))
        return self.holder.permissions.missing(needs) is None or not self._enforces(need)

    def may_read(self, resource: str, name: str = "") -> bool:
        """See `Caller.may_read`."""
        self.asked = True
        shown = self.holder.permissions.allows(resource, READ, name)
        return shown or self._reveals(Need(resource, READ, name))

    def may_see(self, need: Need) -> bool:
        """See `Caller.may_see`."""
        self.asked = True
        lacking = self.holder.permissions.missing(self._named(self.request, (need,)))
        return lacking is None or self._reveals(lacking)

    def _reveals(self, lacking: Need) -> bool:
        """Note that a value needs a permission that is missing; return true to show it anyway."""
        if self.hidden is None:
            self.hidden = lacking
            if self._authorizer.report_only:
                self._authorizer.report(self.request, str(_denied(lacking, self.holder)))
        return not self._enforces(lacking)

    def reads_all(self, *resources: str) -> bool:
        """See `Caller.reads_all`."""
        self.asked = True
        return all(map(self.holder.permissions.reads_all, resources))

    def visible(self, value: Any) -> Any:
        """See `Caller.visible`."""
        kind = type(value)
        if kind is tuple or kind is list:
            shown = [(one, self.visible(one)) for one in value]
            if all(new is old for old, new in shown):
                return value  # so that its readers still share one encoding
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
                named.append(evolve_unchecked(need, name=self.agent))
            else:
                named.append(
                    evolve_unchecked(need, name=self._authorizer.features.get(type(subject), ""))
                )
        return named


def _denied(need: Need, holder: Holder) -> PermissionDenied:
    """Return the error in Consul's words, by which clients recognise it."""
    anonymous = holder.token.accessor == ANONYMOUS.accessor
    who = "anonymous token" if anonymous else f"token with AccessorID '{holder.token.accessor}'"
    return PermissionDenied(
        f"Permission denied: {who} lacks permission {need}{IMPLICIT if anonymous else ''}"
    )
