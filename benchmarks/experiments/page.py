"""The web page in Chromium, with three durable servers and 5,000 instances of 500 services.

    python -m benchmarks page [--quick] [--json]

The page comes from a follower. Each page has a browser profile of its own, with an empty cache.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import trio
from playwright.sync_api import Browser, Page

from benchmarks.agent.browser import CHROMIUM, NO_CHROMIUM, PageAgent, open_browser, open_servers
from benchmarks.registry import size
from benchmarks.registry.overview import COLUMNS, row
from benchmarks.show import finish, parser_for
from catalog.store.transactions import batches

VIEWS = ("cluster", "services", "services?name=service-0", "history", "keys")
SEEN = """text => new Promise(resolve => {
    const look = () => document.body.textContent.includes(text)
        ? resolve(Date.now()) : requestAnimationFrame(look);
    look();
    setTimeout(() => resolve(Infinity), 30000);
})"""
"""Returns the time of the first frame that has a text, in milliseconds."""


def first_view(browser: Browser, agent: PageAgent) -> float:
    """Return the seconds from the navigation until the cluster view has its data."""
    with browser.new_page() as page:
        time.sleep(1)  # the browser starts its processes
        begun = time.time()
        page.goto(agent.page)
        return float(page.evaluate(SEEN, "Instances passing") / 1000 - begun)


def change(agent: PageAgent, number: int) -> str:
    """Give a check another status; return its output."""
    output = f"change {number}."
    status = "warning" if number % 2 else "critical"
    agent.put("agent/check/update/service:own", json={"Status": status, "Output": output})
    return output


def change_seen(page: Page, agent: PageAgent, number: int) -> float:
    """Return the seconds from a request until the page shows its effect."""
    time.sleep(0.3)
    begun = time.time()
    return float(page.evaluate(SEEN, change(agent, number)) / 1000 - begun)


def cpu_percent(agent: PageAgent, seconds: int, writer: PageAgent | None = None) -> float:
    """Return the agent's share of a core, while `writer` makes one change a second."""
    counter = Path(f"/proc/{agent.process.pid}/schedstat")
    before, begun = int(counter.read_text().split()[0]), time.monotonic_ns()
    for number in range(seconds):
        if writer is not None:
            change(writer, number)
        time.sleep(1)
    return 100 * (int(counter.read_text().split()[0]) - before) / (time.monotonic_ns() - begun)


def measure(browser: Browser, servers: list[PageAgent], *, quick: bool) -> list[Any]:
    count, runs, seconds, pages = (100, 1, 1, 1) if quick else (5000, 3, 10, 10)
    leader = servers[0].wait_leader()
    agent, writer = (one for one in servers if one.name != leader)
    for operations in (size.nodes(count), size.instances(count)):
        trio.run(size.fill, agent.address, batches(operations))
    own = {"Name": "service-0", "ID": "own", "Check": {"TTL": "1h"}}
    writer.put("agent/service/register", json=own)
    first = [first_view(browser, agent) for _ in range(runs)]
    loads = {"at rest": None, "with a change a second": writer}
    without = {name: cpu_percent(agent, seconds // 2 + 1, one) for name, one in loads.items()}
    opened = [browser.new_page() for _ in range(pages)]
    opened[0].goto(agent.page)
    changes = [change_seen(opened[0], writer, 100 + number) for number in range(3 * runs)]
    for number, page in enumerate(opened):
        page.goto(f"{agent.page}#/{VIEWS[number % len(VIEWS)]}")
        page.wait_for_selector("section")
    rows = [
        row(f"{name}, median", statistics.median(found), "s", bound, f"worst {max(found):.2f}")
        for name, found, bound in (("first view", first, 1), ("change shown", changes, 0.5))
    ]
    for name, one in loads.items():
        used = cpu_percent(agent, seconds, one) - without[name]
        more = f"the agent uses {without[name]:.1f} without pages"
        rows.append(row(f"{pages} pages {name}", used, "% of a core", None if one else 2, more))
    return rows


def main(argv: list[str] | None = None) -> None:
    """Measure and print."""
    options = parser_for(__doc__).parse_args(argv)
    if CHROMIUM is None:
        sys.exit(NO_CHROMIUM)
    with (
        tempfile.TemporaryDirectory() as directory,
        open_servers(Path(directory), 3) as servers,
        open_browser() as browser,
    ):
        rows = measure(browser, servers, quick=options.quick)
    finish("page", rows, COLUMNS, options, note="bounds are upper limits")
