"""Starts and monitors the demo's `catalog agent` processes on the loopback interface."""

from __future__ import annotations

import contextlib
import os

import trio
from attrs import define, field

import catalog
from catalog.operator import AgentInfo, AgentStatus
from catalog_agent.demo.processes import Child, ChildDied, Supervisor
from catalog_agent.demo.scene import Scene, ServerState
from catalog_agent.demo.site import Site, free_address
from catalog_agent.exit_status import NO_START
from quorumkit import first_error

POLL_SECONDS = 0.2
"""The interval for polling each server's state."""
ANSWER_SECONDS = 2.0
STARTS_MAX = 3
"""Attempts to start the cluster. A free port may be taken before an agent binds it."""
LISTEN_LOOK_SECONDS = 0.05


@define(eq=False)
class AgentProcess:
    """The settings and the process of one agent."""

    name: str
    address: str
    arguments: tuple[str, ...]
    child: Child | None = None
    http: str = ""
    """The address of its web UI."""

    @property
    def alive(self) -> bool:
        """True if the agent was started and not killed."""
        return self.child is not None and not self.child.killed


@define(eq=False)
class Cluster:
    """The servers and the client agents."""

    supervisor: Supervisor
    scene: Scene
    size: int
    site: Site | None = None
    """The cluster's data centre, if there are several."""
    client_names: tuple[str, ...] = ("edge",)
    name: str = field(factory=lambda: f"demo-{os.getpid()}")
    servers: dict[str, AgentProcess] = field(factory=dict)
    clients: dict[str, AgentProcess] = field(factory=dict)
    """The client agents, by the names in `client_names`."""
    _polled: trio.Event = field(factory=trio.Event)
    """An event that is set, and then replaced, after each poll of a server."""

    @property
    def edge(self) -> AgentProcess:
        """The client agent that every cluster has."""
        return self.clients["edge"]

    @property
    def agents(self) -> list[AgentProcess]:
        """All servers and client agents."""
        return [*self.servers.values(), *self.clients.values()]

    async def start(self) -> None:
        """Start all agents, and retry with other ports if one is taken.

        Raises:
            ChildDied: an agent exited unexpectedly.

        """
        for attempt in range(1, STARTS_MAX + 1):
            await self._plan()
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self.supervisor.watch)
                    first, *others = self.servers.values()
                    self.launch(first)
                    await self._wait_listening(first)
                    for agent in (*others, *self.clients.values()):
                        self.launch(agent)
                    for agent in (*others, *self.clients.values()):
                        await self._wait_listening(agent)
                    nursery.cancel_scope.cancel()
            except* ChildDied as group:
                death = first_error(group)
                assert isinstance(death, ChildDied)
                if death.child.process.returncode != NO_START or attempt == STARTS_MAX:
                    raise
                for agent in self.agents:
                    if agent.child is not None:
                        agent.child.kill()
            else:
                return

    async def _wait_listening(self, agent: AgentProcess) -> None:
        """Wait until the agent answers with this cluster's name."""
        while True:
            try:
                async with catalog.connect(agent.address, cluster=self.name):
                    return
            except (catalog.QuorumError, OSError):
                await trio.sleep(LISTEN_LOOK_SECONDS)

    def launch(self, agent: AgentProcess) -> None:
        """Start or restart the process of an agent."""
        agent.child = self.supervisor.start(agent.name, "catalog_agent", *agent.arguments)
        if agent.name in self.servers:
            self.scene.servers[agent.name] = ServerState(agent.name, agent.address)

    def kill(self, agent: AgentProcess) -> None:
        """Kill an agent with SIGKILL."""
        assert agent.child is not None
        agent.child.kill()
        if agent.name in self.scene.servers:
            self.scene.servers[agent.name].role = "killed"

    def addresses(self) -> list[str]:
        """Return where to reach the agents that should be alive."""
        return [agent.address for agent in self.agents if agent.alive]

    def states(self) -> list[ServerState]:
        """Return the state of each server."""
        return [self.scene.servers[name] for name in self.servers if name in self.scene.servers]

    def leader(self) -> AgentProcess | None:
        """Return the server that claims to lead in the newest term, or `None`."""
        states = [state for state in self.states() if state.role == "leader"]
        newest = max(states, key=lambda state: state.term, default=None)
        return None if newest is None else self.servers[newest.name]

    async def wait_leader(self) -> AgentProcess:
        """Wait until there is a leader that all running servers know."""
        while True:
            leader = self.leader()
            roles = [state.role for state in self.states() if state.role != "killed"]
            if leader is not None and roles.count("follower") == len(roles) - 1:
                return leader
            await self._polled.wait()

    async def confirm_leader(self) -> AgentProcess:
        """Return the server that says now that it leads; the polled states may be out of date."""
        while True:
            leader = await self.wait_leader()
            with contextlib.suppress(catalog.QuorumError, OSError):
                async with catalog.connect(leader.address) as client:
                    self._record_state(leader, await client.call(AgentStatus.info))
                if leader is self.leader():
                    return leader
            await trio.sleep(POLL_SECONDS)

    def announce_page(self, agent: AgentProcess) -> None:
        """Show the address of the web UI of an agent that will not be killed."""
        self.scene.agent = agent.address
        self.scene.page = f"http://{agent.http}/ui/"
        self.scene.tell(f"web page: {self.scene.page}")

    async def wait_edge(self) -> None:
        """Wait until the client agent responds and knows all servers."""
        while True:
            with contextlib.suppress(catalog.QuorumError, OSError):
                async with catalog.connect(self.edge.address) as client:
                    if len(await client.members()) > self.size:
                        return
            await trio.sleep(POLL_SECONDS)

    async def wait_applied(self, agent: AgentProcess, index: int) -> None:
        """Wait until a server has applied the entry at an index."""
        while self.scene.servers[agent.name].applied < index:
            await self._polled.wait()

    async def observe(self, agent: AgentProcess) -> None:
        """Poll a server and update its displayed state, until cancelled."""
        while True:
            try:
                async with catalog.connect(agent.address) as client:
                    while True:
                        with trio.fail_after(ANSWER_SECONDS):
                            self._record_state(agent, await client.call(AgentStatus.info))
                        await trio.sleep(POLL_SECONDS)
            except (catalog.QuorumError, OSError, trio.TooSlowError):
                await trio.sleep(POLL_SECONDS)

    def _record_state(self, agent: AgentProcess, info: AgentInfo) -> None:
        state = self.scene.servers[agent.name]
        if agent.alive:
            state.role = info.role or "starting"
            state.term = info.term or 0
            state.commit = info.commit_index or 0
            state.applied = info.applied_index or 0
        self._polled.set()
        self._polled = trio.Event()

    async def _plan(self) -> None:
        joins: list[str] = []  # each joins those before it; later they remember each other
        for local_name in (*(f"s{number + 1}" for number in range(self.size)), *self.client_names):
            name = local_name
            server = local_name not in self.client_names
            address = free_address()
            arguments = ["agent", "--name", name, "--bind", address, *joins]
            arguments += ["--cluster", self.name]
            joins += ["--join", address]
            if self.site is not None:
                arguments += await self.site.flags(server=server)
                name = f"{name}.{self.site.name}"
            if server:
                arguments += ["--server", "--bootstrap-expect", str(self.size)]
                arguments += ["--data-dir", str(self.supervisor.directory / name)]
            http = free_address()
            agent = AgentProcess(name, address, (*arguments, "--http", http, "--ui"), http=http)
            if server:
                self.servers[name] = agent
            else:
                self.clients[local_name] = agent
