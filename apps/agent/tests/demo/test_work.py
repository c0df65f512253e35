"""The work of the demo: a provider that counts words, a ledger, a monitor, a verdict."""

from __future__ import annotations

import http.client
import json
import threading
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
import trio
import trio.testing

from catalog_agent.demo.consumer import Counts, texts
from catalog_agent.demo.consumer_monitor import ConsumerMonitor
from catalog_agent.demo.load import Ledger, value_of
from catalog_agent.demo.provider import BODY_BYTES_MAX, WordServer, count_words
from catalog_agent.demo.run import verdict
from catalog_agent.demo.scene import ConsumerReport, Scene, Summary


@pytest.fixture
def server() -> Iterator[WordServer]:
    """A provider's HTTP server, serving."""
    with WordServer("words-1") as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_words_are_counted_without_regard_to_case() -> None:
    """Digits, underscores and marks are not letters."""
    expected = {"words": 6, "distinct": 3, "favourite": "the"}

    assert expected == count_words("The cat, the_dog; THE 42 cat")


def test_a_text_without_words_has_none() -> None:
    """An empty text has no most frequent word."""
    assert {"words": 0, "distinct": 0, "favourite": ""} == count_words("1 2 3")


def test_a_provider_counts_what_it_is_sent(server: WordServer) -> None:
    """The answer over HTTP is the same as our own count, and says who counted."""
    expected = {"provider": "words-1", **count_words("to be or not to be")}

    assert (
        expected
        == httpx.post(
            f"http://127.0.0.1:{server.address[1]}/count",
            content="to be or not to be",
            trust_env=False,
        ).json()
    )


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("GET", "/health", {}, 200),
        ("GET", "/elsewhere", {}, 404),
        ("POST", "/elsewhere", {"Content-Length": "0"}, 400),
        ("POST", "/count", {"Content-Length": "many"}, 400),
        ("POST", "/count", {"Content-Length": str(BODY_BYTES_MAX + 1)}, 413),
    ],
)
def test_a_provider_answers_everything(
    server: WordServer, method: str, path: str, headers: dict[str, str], status: int
) -> None:
    """Invalid requests get an error status and a message."""
    connection = http.client.HTTPConnection(*server.address, timeout=5)
    connection.putrequest(method, path)
    for name, value in headers.items():
        connection.putheader(name, value)
    connection.endheaders()
    response = connection.getresponse()
    body = json.loads(response.read())
    connection.close()

    assert status == response.status
    assert ("error" in body) == (status != 200)


async def test_a_consumer_counts_right_answers_wrong_ones_and_failures() -> None:
    """A call that no provider answers is counted; nothing is raised."""
    answers = [httpx.Response(200, json=count_words(text)) for text in ("a b", "c")]
    answers.append(httpx.Response(503))
    counts = Counts()

    async with httpx.AsyncClient(transport=httpx.MockTransport(lambda _: answers.pop(0))) as client:
        for _ in range(3):
            await counts.call(client, "a b", dict(count_words("a b")))

    assert (1, 1, 1) == (counts.calls, counts.wrong, counts.failed)
    assert "503 Service Unavailable" in counts.why


def test_the_demo_has_real_documents_to_count() -> None:
    """The standard library has them, wherever Python is."""
    assert all(isinstance(text, str) and text for text in texts())


async def test_waiting_for_a_write_ignores_writes_begun_earlier() -> None:
    """The answer to an older one may have been on its way already."""
    ledger = Ledger()
    moment = trio.current_time()

    async def acknowledge() -> None:
        ledger.acknowledge("old", b"", started_at=moment - 1, now=moment + 1)
        await trio.testing.wait_all_tasks_blocked()
        ledger.acknowledge("new", b"", started_at=moment, now=moment + 2)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(acknowledge)
        assert moment + 2 == await ledger.wait_acknowledged(begun_after=moment)
    assert list(ledger.acknowledged) == ["old", "new"]


def test_values_differ_from_key_to_key() -> None:
    """A value under the wrong key would be noticed."""
    assert len({value_of(f"demo/w0/{number}") for number in range(100)}) == 100


def consumer_report(providers: str, **changes: object) -> dict[str, object]:
    """A line of the consumer; each letter is a provider."""
    counts = {"calls": 9, "wrong": 0, "failed": 0, "why": "", "errors": {}}
    return {"providers": list(providers), "reserve": [], "ejected": [], **counts, **changes}


async def test_a_monitor_tracks_providers_and_call_counts() -> None:
    """It keeps the latest list and counts, and computes the rate from two reports."""
    monitor = ConsumerMonitor(ConsumerReport())
    monitor.take(consumer_report("ab", calls=10, ejected=["a"], errors={"a": 1}), now=1.0)
    await monitor.wait_unused(frozenset("a"))
    monitor.take(consumer_report("b", calls=30), now=3.0)

    await monitor.wait_list(has=frozenset("b"), lacks=frozenset("a"))
    report = monitor.report
    assert (30, 10.0, {"a": 1}) == (report.calls, report.rate, report.errors)


def test_a_monitor_remembers_a_provider_that_was_missing_for_a_moment() -> None:
    """A provider that joins late has not been dropped."""
    monitor = ConsumerMonitor(ConsumerReport())
    for now, providers in enumerate(["a", "ab", "b", "abc"]):
        monitor.take(consumer_report(providers), now=now)

    assert {"a"} == monitor.dropped


async def test_a_monitor_waits_until_the_consumer_can_fail_over(autojump_clock) -> None:
    """The consumer learns of distant providers later than of near ones."""
    monitor = ConsumerMonitor(ConsumerReport())
    monitor.take(consumer_report("ab", reserve=["x"]), now=1.0)
    with pytest.raises(trio.TooSlowError), trio.fail_after(1):
        await monitor.wait_reserve(frozenset("xy"))

    monitor.take(consumer_report("ab", reserve=["x", "y"]), now=2.0)
    await monitor.wait_reserve(frozenset("xy"))


async def test_a_monitor_reports_unexpected_errors() -> None:
    """It reports failed calls, errors of live providers, wrong answers and a wrong list."""
    scene = Scene()
    monitor = ConsumerMonitor(scene.consumer)
    monitor.take(consumer_report("a", errors={"killed": 3}), now=1.0)
    monitor.check(scene, sees=frozenset("a"), blameless=frozenset("a"))
    assert scene.summary.failed == []
    assert (9, 3) == (scene.summary.consumer_calls, scene.summary.consumer_errors)

    monitor.take(
        consumer_report("a", wrong=1, failed=2, why="none is left", errors={"a": 1}), now=2.0
    )
    monitor.check(scene, sees=frozenset("b"), blameless=frozenset("a"))
    assert scene.summary.failed == [
        "1 answers of providers were wrong",
        "2 calls were answered by no provider: none is left",
        "calls to a, which were running, failed",
        "the consumer's list is ['a'], not ['b']",
    ]


def test_the_summary_says_how_long_each_recovery_took() -> None:
    """A successful run prints five lines, and omits the phases that did not run."""
    summary = Summary(
        ok=True, failover_s=1.5, provider_removed_s=2.5, node_removed_s=3.5, catch_up_s=0.5
    )

    text = "\n".join(verdict(summary, None))

    assert all(f"{number:.2f} s" in text for number in (1.5, 2.5, 3.5, 0.5))
    assert "WAN" not in text


def test_the_summary_says_what_failed_and_where_the_files_are() -> None:
    """A failed check is a sentence."""
    summary = Summary(failed=["2 of 9 acknowledged writes are lost"])

    lines = verdict(summary, Path("kept"))

    assert "FAILED: 2 of 9 acknowledged writes are lost" in lines
    assert lines[-1].endswith("kept")
