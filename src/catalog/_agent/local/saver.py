"""Writes the registrations of an agent to its disk; concurrent changes share one write."""

from __future__ import annotations

from contextlib import suppress

import trio

from catalog._agent.local.persistence import CONFIRM_SECONDS, SAVE_SECONDS, RegistrationFiles
from catalog._agent.local.registrations import LocalState
from catalog.errors import QuorumError


class Saver:
    """Saves one `LocalState`; without `files` it does nothing."""

    def __init__(self, local: LocalState, files: RegistrationFiles | None) -> None:
        self._local = local
        self._files = files
        self._is_stopped = False
        self._version = 0
        """Counts the changes of the registrations."""
        self._saved_version = 0
        """The version that is on disk."""
        self._save_lock = trio.Lock()

    def note_change(self) -> None:
        """Note that the registrations differ from the saved ones."""
        self._version += 1

    def stop(self) -> None:
        """Leave the saved registrations as they are, whatever changes from now on."""
        self._is_stopped = True

    async def save(self) -> None:
        """Return when the current registrations are on the agent's disk.

        Raises:
            QuorumError: they cannot be written. The next call tries again.

        """
        files = self._files
        if files is None or self._is_stopped:
            return
        required_version = self._version
        async with self._save_lock:
            if self._saved_version >= required_version:
                return  # another caller's write has included the change
            version = self._version
            saved = self._local.saved()
            instances = self._local.saved_instances()

            def write() -> None:
                files.save_instances(instances)
                files.save(saved)

            try:
                await trio.to_thread.run_sync(write)
            except OSError as error:
                raise QuorumError(
                    f"{files.path} cannot be written: {error}. The change is in effect, but will "
                    f"be lost when this agent restarts: fix the problem, and repeat the request"
                ) from error
            self._saved_version = version

    async def run(self) -> None:
        """Periodically save the check results and any unsaved registrations, until cancelled.

        Unchanged results are not rewritten. They are only confirmed, every `CONFIRM_SECONDS`.
        """
        local = self._local
        files = self._files
        if files is None:
            return
        confirm_at = trio.current_time()
        try:
            while True:
                with suppress(QuorumError):  # the next request that changes something reports it
                    await self.save()
                await trio.sleep(SAVE_SECONDS)
                now = trio.current_time()
                if local.has_new_results:
                    local.has_new_results = False
                    confirm_at = now + CONFIRM_SECONDS
                    results = local.results(now=now)
                    await trio.to_thread.run_sync(files.save_results, results)
                elif now >= confirm_at and local.has_checks:
                    confirm_at = now + CONFIRM_SECONDS
                    await trio.to_thread.run_sync(files.confirm_results)
        finally:
            if not self._is_stopped:
                final_results = local.results(now=trio.current_time())
                files.save_results(final_results)
