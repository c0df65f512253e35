"""A tick has no caller, so the leader's log must explain why timers do not fire."""

from dataclasses import dataclass

import trio

from quorum import NOW, Moment, command
from quorum.lowlevel import Expiring
from quorum.testing import open_cluster


@dataclass
class Reminder(Expiring):
    """It forgets to remove its timer."""

    due: float | None = None

    @command
    def remind(self, seconds: float, at: Moment = NOW) -> None:
        self.due = at.time + seconds

    def next_expiry(self) -> float | None:
        return self.due

    def _expire(self, now: float) -> None:
        pass


@dataclass
class FailingReminder(Reminder):
    def _expire(self, now: float) -> None:
        self._compose_letter({})

    def _compose_letter(self, settings: dict[str, str]) -> str:
        return settings["template"]


async def remind(kind, seconds):
    async with open_cluster(kind, names=["n1"]) as cluster:
        await cluster.replicas["n1"].do(kind.remind, 1.0)
        await trio.sleep(seconds)


async def test_a_bug_in_expire_is_logged_with_its_traceback(autojump_clock, caplog):
    await remind(FailingReminder, 3)

    assert "nothing can expire: KeyError: 'template'" in caplog.text
    assert "in _compose_letter" in caplog.text


async def test_a_timer_that_stays_due_gets_one_warning(autojump_clock, caplog, monkeypatch):
    monkeypatch.setattr("quorum._replica.expiry.FUTILE_TICKS_MAX", 10)
    await remind(Reminder, 2)

    assert 1 == caplog.text.count("has returned the same time for 10 ticks")
