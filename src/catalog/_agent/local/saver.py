"""Writes the registrations of an agent to its disk; concurrent changes share one write."""

from __future__ import annotations

from contextlib import suppress
from math import inf

import trio

from catalog._agent.local.persistence import CONFIRM_SECONDS, SAVE_SECONDS, RegistrationFiles
from catalog._agent.local.registrations import LocalState
from catalog.errors import QuorumError


class Saver:
    """Saves one `LocalState`; without `files` it does nothing."""

    def __init__(self, local: LocalState, files: RegistrationFiles | None) -> None:
        self.local = local
        self.files = files
        self._version = self._saved_version = 0
        """The versions of the registrations in memory and on disk."""
        self._save_lock = trio.Lock()

    def note_change(self) -> None:
        """Note that the registrations differ from the saved ones."""
        self._version += 1

    async def save(self) -> None:
        """Return when the registrations are on the agent's disk as they are now.

        Raises:
            QuorumError: they cannot be written; they are written with the next change.

        """
        files = self.files
        wanted = self._version
        if files is None:
            return
        async with self._save_lock:
            if self._saved_version >= wanted:
                return
            version = self._version
            saved = self.local.saved()
            instances = self.local.saved_instances()

            def write() -> None:
                files.save_instances(instances)
                files.save(saved)

            try:
                await trio.to_thread.run_sync(write)
            except OSError as error:
                raise QuorumError(
                    f"{files.path} cannot be written: {error}. The change is in effect until this "
                    f"agent stops, and lost after its next start: correct the cause, and repeat "
                    f"the request"
                ) from error
            self._saved_version = version

    async def run(self) -> None:
        """Save the results of checks, and changes that nobody waits for, until cancelled."""
        local = self.local
        files = self.files
        confirmed = -inf
        try:
            while files is not None:
                with suppress(QuorumError):  # the next request that changes something reports it
                    await self.save()
                await trio.sleep(SAVE_SECONDS)
                now = trio.current_time()
                if local.has_new_results:
                    local.has_new_results = False
                    confirmed = now
                    await trio.to_thread.run_sync(files.save_results, local.results(now=now))
                elif now >= confirmed + CONFIRM_SECONDS and local.has_checks:
                    confirmed = now
                    await trio.to_thread.run_sync(files.confirm_results)
        finally:
            if self.files is not None:
                self.files.save_results(self.local.results(now=trio.current_time()))
