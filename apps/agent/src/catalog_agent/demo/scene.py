"""The demo's current state and its final summary."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import trio
from attrs import asdict, define, field

from catalog_agent.demo.load import Ledger


@define
class ServerState:
    """A server agent as it last described itself."""

    name: str
    address: str
    role: str = "starting"
    """leader, follower, candidate; or starting, killed."""
    term: int = 0
    commit: int = 0
    applied: int = 0


@define
class ConsumerReport:
    """The consumer's latest counters."""

    providers: tuple[str, ...] = ()
    """The healthy providers in the nearest data centre that has any, according to the registry."""
    reserve: tuple[str, ...] = ()
    """The healthy ones of the other data centres."""
    ejected: tuple[str, ...] = ()
    """The providers that the load balancer has ejected."""
    calls: int = 0
    wrong: int = 0
    failed: int = 0
    why: str = ""
    """The error of the first call that failed."""
    errors: dict[str, int] = field(factory=dict)
    """The failed attempts by provider, which were repeated on another one."""
    rate: float = 0.0
    """Calls per second."""


@define
class Moment:
    """An event in the timeline."""

    at: float
    """Seconds since the demo began."""
    text: str
    kind: str = "info"
    """info, kill, good, bad."""


@define
class Summary:
    """The object that `catalog demo --json` prints; durations in seconds, None: not reached."""

    ok: bool = False
    datacenters: int = 1
    servers: int = 0
    """The number of servers in each data centre."""
    leader_before: str | None = None
    leader_after: str | None = None
    failover_s: float | None = None
    """Seconds from killing the leader until a write that began afterwards was acknowledged."""
    acknowledged_writes: int = 0
    lost_writes: int | None = None
    """Acknowledged writes that were missing at the end; None if the check did not run."""
    provider_removed_s: float | None = None
    """Seconds from killing a provider until the consumer had stopped calling it."""
    node_removed_s: float | None = None
    """Seconds from killing the client agent's node until the consumer had stopped calling it."""
    catch_up_s: float | None = None
    """Seconds from restarting the old leader until it had caught up."""
    wan_failover_s: float | None = None
    """Seconds from killing all local providers until a remote one answered."""
    wan_return_s: float | None = None
    """Seconds from restarting them until the consumer used only local providers."""
    wan_cut_local_writes_ok: bool | None = None
    """True if each data centre served writes and reads during the partition."""
    wan_heal_s: float | None = None
    """Seconds from healing the partition until each could read the others' writes."""
    found_on_both_sides: bool | None = None
    """With `--partition`: true if each side found the instance that it registered in the split."""
    agreed_after_s: float | None = None
    """Seconds from the end of that split until all agents found exactly the registered
    instances."""
    consumer_calls: int = 0
    consumer_errors: int = 0
    """Attempts that failed, and were repeated on another provider."""
    failed_calls: int = 0
    """Calls of the consumer that no provider answered."""
    seconds: float = 0.0
    failed: list[str] = field(factory=list)
    """The checks that failed, as sentences."""

    def plain(self) -> dict[str, Any]:
        """Return the summary as JSON's types, durations to the millisecond."""
        return {
            key: round(value, 3) if isinstance(value, float) else value
            for key, value in asdict(self).items()
        }


@define
class Scene:
    """The displayed state. The scenario changes it, and displays only read it."""

    began: float = field(factory=trio.current_time)
    page: str = ""
    """The address of the web UI, or how to install it."""
    agent: str = ""
    """The address of an agent that runs until the end."""
    staying: bool = False
    """True once the story has ended well, and the cluster keeps running."""
    phases: tuple[str, ...] = ()
    phase: int = 0
    """Index into `phases`."""
    servers: dict[str, ServerState] = field(factory=dict)
    consumer: ConsumerReport = field(factory=ConsumerReport)
    ledgers: dict[str, Ledger] = field(factory=dict)
    """The record of writes for each group of writers."""
    links: str | None = None
    """The state of the WAN links, if there are several data centres."""
    timeline: list[Moment] = field(factory=list)
    summary: Summary = field(factory=Summary)

    @property
    def elapsed(self) -> float:
        """Seconds since the demo began."""
        return trio.current_time() - self.began

    @property
    def acknowledged(self) -> int:
        """The number of acknowledged writes."""
        return sum(len(ledger.acknowledged) for ledger in self.ledgers.values())

    async def play(self, phases: Mapping[str, Callable[[], Awaitable[None]]]) -> None:
        """Go through the phases of a story."""
        self.phases = tuple(phases)
        for self.phase, phase in enumerate(phases.values()):
            await phase()
        self.phase = len(phases)

    def tell(self, text: str, kind: str = "info") -> None:
        """Add to the timeline."""
        self.timeline.append(Moment(self.elapsed, text, kind))

    def stay(self) -> None:
        """Announce that the cluster keeps running, and how to inspect it."""
        self.staying = True
        self.tell("the cluster keeps running until Ctrl-C; what is down stays down", "good")
        self.tell(f"in another terminal: catalog top --agent {self.agent}")
        if self.page:
            self.tell(f"web page: {self.page}")

    def fail(self, sentence: str) -> None:
        """Note that something went wrong: the verdict will not be "ok"."""
        self.summary.failed.append(sentence)
        self.tell(sentence, "bad")

    def check(self, passed: object, failure: str) -> None:
        """Note the failure unless the check passed."""
        if not passed:
            self.fail(failure)

    async def within(
        self, seconds: float, wait: Callable[[], Awaitable[object]], failure: str, success: str = ""
    ) -> float | None:
        """Wait within a limit; return how long it took, or note the failure and return None.

        The text `success`, if there is one, is added to the timeline with that duration.
        """
        began = trio.current_time()
        with trio.move_on_after(seconds):
            await wait()
            took = trio.current_time() - began
            if success:
                self.tell(f"{success} after {took:.2f} s", "good")
            return took
        self.fail(f"{failure} within {seconds:g} s")
        return None
