"""A job for cron: every machine starts it, and it runs once a night.

    python cron.py backup 10.0.0.1:8300

in the crontab of each machine asks the agent there (`catalog agent ...`). One of them gets the lock
and works; the others wait, and see that it is done. If the first dies, the next one does it. The
result is stored with a fencing token, so a paused machine cannot overwrite it.

Without arguments three machines are simulated here, with an agent in memory.

Prints:
    Monday: 1 of 3 machines made the backup
    Tuesday: 1 of 3 machines made the backup
    the tokens grow: True
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

from catalog import AgentConfig
from catalog.blocking import Catalog, connect, open_catalog, within

WAIT_SECONDS = 3600.0


def run_once(registry: Catalog, job: str, night: str) -> int:
    """Run the job unless it has already run that night; return the fencing token, or 0."""
    with within(WAIT_SECONDS, registry.lock(f"cron/{job}")) as held:
        last = registry.get(f"cron/{job}/done")
        if last is not None and last.value == night.encode():
            return 0
        back_up(fence=held.token.lock_index)
        held.check()  # otherwise another machine may hold the lock by now
        registry.put(f"cron/{job}/done", night.encode())
        return held.token.lock_index


def back_up(fence: int) -> None:
    """Make the backup. Its storage must reject tokens below the highest one it has seen."""
    assert fence > 0


def machine(address: str, night: str) -> int:
    """Run the cron job of one machine."""
    with connect(address) as registry:
        return run_once(registry, "backup", night)


def main() -> None:
    """Simulate two nights with three machines."""
    tokens = []
    with open_catalog(AgentConfig.dev(bind="127.0.0.1:0")) as agent, ThreadPoolExecutor(3) as pool:
        agent.wait_leader()
        for night in ("Monday", "Tuesday"):
            done = [*pool.map(machine, [agent.address] * 3, [night] * 3)]
            tokens.append(max(done))
            print(f"{night}: {sum(token > 0 for token in done)} of 3 machines made the backup")
    print("the tokens grow:", tokens == sorted(set(tokens)))


if __name__ == "__main__":
    if sys.argv[1:]:
        with connect(sys.argv[2]) as registry:
            run_once(registry, sys.argv[1], datetime.now(UTC).date().isoformat())
    else:
        main()
