"""The demo's output: a live panel on a terminal with rich, or else plain lines."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext

import trio
from attrs import define

from catalog_agent.demo.scene import Scene

PAINT_SECONDS = 0.2
STATE_SECONDS = 2.0
"""The interval between status lines while nothing happens."""


class Display:
    """Something that shows a scene. This base class shows nothing, for `--json`."""

    def paint(self, scene: Scene) -> None:
        """Show the current state; called a few times a second."""

    def open(self) -> AbstractContextManager[object]:
        """Take the terminal, if the display needs it, for as long as the demo runs."""
        return nullcontext()


@define
class Lines(Display):
    """Prints a line for each event, and a status line periodically."""

    shown: int = 0
    stated: float = 0.0

    def paint(self, scene: Scene) -> None:
        """Print what is new."""
        for moment in scene.timeline[self.shown :]:
            self.stated = moment.at
            self._print_line(moment.at, moment.text)
        self.shown = len(scene.timeline)
        if scene.staying:
            return
        if scene.elapsed > self.stated + STATE_SECONDS and scene.acknowledged:
            self.stated = scene.elapsed
            self._print_line(self.stated, state_of(scene))

    def _print_line(self, at: float, text: str) -> None:
        sys.stdout.write(f"{at:6.1f} s  {text}\n")
        sys.stdout.flush()


def state_of(scene: Scene) -> str:
    """Return the current state as one line."""
    states = scene.servers.values()
    roles = ", ".join(f"{state.name} {state.role}" for state in states if state.role != "follower")
    return (
        f"({roles}; {scene.acknowledged} writes acknowledged; "
        f"{scene.consumer.calls} calls answered)"
    )


@asynccontextmanager
async def showing(display: Display, scene: Scene) -> AsyncIterator[None]:
    """Show the scene during the block, and its final state at the end."""

    async def repaint() -> None:
        while True:
            display.paint(scene)
            await trio.sleep(PAINT_SECONDS)

    with display.open():
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(repaint)
                yield
                nursery.cancel_scope.cancel()
        finally:
            display.paint(scene)
