"""The agent's services and checks over HTTP."""

from __future__ import annotations

import pytest
import trio


async def register(web, **body) -> None:
    answer = await web.put("agent/service/register", json=body)
    assert (200, b"") == (answer.status_code, answer.content), answer.text


async def status_of(web, check: str) -> tuple[str, str]:
    found = (await web.get("agent/checks")).json()[check]
    return found["Status"], found["Output"]


async def test_a_minimal_service_has_exactly_these_fields(web):
    """Clients compare the whole object."""
    await register(web, name="web")

    assert {
        "web": {
            "ID": "web",
            "Service": "web",
            "Tags": [],
            "Meta": {},
            "Port": 0,
            "Address": "",
            "Weights": {"Passing": 1, "Warning": 1},
            "EnableTagOverride": False,
            "Datacenter": "dc1",
        }
    } == (await web.get("agent/services")).json()


async def test_all_fields_of_a_service_are_returned(web):
    """Requests may write their names in any case, or with underscores."""
    await register(
        web,
        Name="web",
        id="web#1:2",
        address="10.0.0.1",
        PORT=80,
        tags=["a"],
        meta={"K": "v"},
        weights={"passing": 5, "Warning": 2},
        tagged_addresses={"lan": {"address": "10.0.0.2", "port": 81}},
        enable_tag_override=True,
    )

    found = (await web.get("agent/service/web%231:2")).json()

    assert found.pop("ContentHash")
    assert {
        "ID": "web#1:2",
        "Service": "web",
        "Tags": ["a"],
        "Meta": {"K": "v"},
        "Port": 80,
        "Address": "10.0.0.1",
        "TaggedAddresses": {
            "lan": {"Address": "10.0.0.2", "Port": 81},
            "lan_ipv4": {"Address": "10.0.0.1", "Port": 80},
            "wan_ipv4": {"Address": "10.0.0.1", "Port": 80},
        },
        "Weights": {"Passing": 5, "Warning": 2},
        "EnableTagOverride": True,
        "Datacenter": "dc1",
    } == found


async def test_a_hash_based_blocking_query_waits_for_a_change_of_the_service(web, nursery):
    """A change of something else, such as a check, does not end it. An old hash does not wait."""
    await register(web, name="web", port=1)
    before = (await web.get("agent/service/web")).json()
    answers = []

    async def read() -> None:
        answers.append((await web.get(f"agent/service/web?hash={before['ContentHash']}")).json())

    nursery.start_soon(read)
    await trio.sleep(0.1)
    await register(web, name="web", port=1, check={"ttl": "10s"})
    await trio.sleep(0.1)
    assert [] == answers
    await register(web, name="web", port=2)
    with trio.fail_after(5):
        while not answers:  # noqa: ASYNC110 - there is no event for it
            await trio.sleep(0.01)
        again = await web.get(f"agent/service/web?hash={before['ContentHash']}")

    assert (1, [2]) == (before["Port"], [entry["Port"] for entry in answers])
    assert answers == [again.json()]
    assert again.json()["ContentHash"] == again.headers["X-Consul-ContentHash"]
    assert before["ContentHash"] != again.json()["ContentHash"]


async def test_a_hash_based_blocking_query_returns_on_timeout_or_deregistration(web):
    """The response is the unchanged service, or 404."""
    await register(web, name="web")
    before = (await web.get("agent/service/web")).json()
    params = {"hash": before["ContentHash"], "wait": "50ms"}
    statuses = []

    async def read() -> None:
        answer = await web.get("agent/service/web", params=params | {"wait": "60s"})
        statuses.append(answer.status_code)

    with trio.fail_after(5):
        assert before == (await web.get("agent/service/web", params=params)).json()
        async with trio.open_nursery() as waiting:
            waiting.start_soon(read)
            await trio.sleep(0.1)
            assert [] == statuses
            await web.put("agent/service/deregister/web")

    assert [404] == statuses


async def test_a_registration_is_visible_at_once(web):
    """The response comes after the catalog has the service."""
    await register(web, name="web", check={"ttl": "10s", "status": "passing"})

    (found,) = (await web.get("health/service/web?passing")).json()

    assert ["serfHealth", "service:web"] == [check["CheckID"] for check in found["Checks"]]


async def test_checks_of_a_service_are_numbered(web):
    """Clients use these IDs, which are Consul's, for their reports."""
    await register(web, name="web", checks=[{"ttl": "9s"}, {"ttl": "9s"}])

    assert {"service:web:1", "service:web:2"} == set((await web.get("agent/checks")).json())


@pytest.mark.parametrize(
    ("verb", "status"), [("pass", "passing"), ("warn", "warning"), ("fail", "critical")]
)
async def test_an_application_reports_the_status_of_its_check(web, verb, status):
    """The note becomes the check's output."""
    await register(web, name="web", check={"ttl": "10s"})

    answer = await web.put(f"agent/check/{verb}/service:web?note=so")

    assert (200, b"") == (answer.status_code, answer.content)
    assert (status, "so") == await status_of(web, "service:web")


async def test_a_report_may_be_in_the_body(web):
    """The body has the status and the output."""
    await register(web, name="web", check={"ttl": "10s"})
    body = {"Status": "passing", "Output": "x" * 5000}

    assert 200 == (await web.put("agent/check/update/service:web", json=body)).status_code
    assert ("passing", "x" * 4096) == await status_of(web, "service:web")
    wrong = await web.put("agent/check/update/service:web", json={"Status": "fine"})
    assert 400 == wrong.status_code


async def test_a_check_can_be_registered_without_a_service(web):
    """It belongs to the node or to an existing service, and is critical until its first result."""
    await register(web, name="web")
    for body in ({"name": "disk", "ttl": "10s"}, {"id": "x", "name": "X", "ttl": "10s"}):
        assert 200 == (await web.put("agent/check/register", json=body)).status_code
    body = {"name": "deep", "serviceid": "web", "ttl": "10s", "notes": "n"}
    assert 200 == (await web.put("agent/check/register", json=body)).status_code

    found = (await web.get("agent/checks")).json()

    assert {"disk", "x", "deep"} == set(found)
    assert ("web", "n", "critical", "ttl") == (
        found["deep"]["ServiceID"],
        found["deep"]["Notes"],
        found["deep"]["Status"],
        found["deep"]["Type"],
    )
    assert {"disk", "x", "serfHealth"} == {
        check["CheckID"]
        for check in (await web.get("health/node/n1")).json()
        if not check["ServiceID"]
    }
    assert 200 == (await web.put("agent/check/deregister/deep")).status_code
    assert [] == (await web.get("health/checks/web")).json()


async def test_maintenance_mode_makes_a_service_critical(web):
    """A check has the reason for its notes. The switch has Go's spellings of true and false."""
    await register(web, name="web")

    await web.put("agent/service/maintenance/web?enable=True&reason=because")
    found = (await web.get("agent/checks")).json()["_service_maintenance:web"]
    assert ("critical", "because", "web") == (
        found["Status"],
        found["Notes"],
        found["ServiceID"],
    )
    assert [] == (await web.get("health/service/web?passing=1")).json()

    await web.put("agent/service/maintenance/web?enable=false")
    assert {} == (await web.get("agent/checks")).json()
    assert 1 == len((await web.get("health/service/web?passing")).json())


async def test_maintenance_mode_of_the_node_affects_all_services(web):
    """They are healthy again when it ends."""
    await register(web, name="web")

    await web.put("agent/maintenance?enable=true")
    assert [] == (await web.get("health/service/web?passing")).json()
    await web.put("agent/maintenance?enable=false")
    assert 1 == len((await web.get("health/service/web?passing")).json())


async def test_the_http_status_reflects_the_service_health(web):
    """It is 200, 429, 503, or 404 for an unknown service."""
    await register(web, name="web", id="web1", check={"ttl": "10s"})

    for verb, status in (("pass", 200), ("warn", 429), ("fail", 503)):
        await web.put(f"agent/check/{verb}/service:web1")
        for path in ("id/web1", "name/web"):
            answer = await web.get(f"agent/health/service/{path}")
            assert status == answer.status_code
        text = await web.get("agent/health/service/id/web1?format=text")
        assert {200: "passing", 429: "warning", 503: "critical"}[status] == text.text
    assert 404 == (await web.get("agent/health/service/id/none")).status_code
    assert 404 == (await web.get("agent/health/service/name/none")).status_code


async def test_replace_existing_checks_removes_the_others(web):
    """Without it, checks that were registered alone stay."""
    await register(web, name="web")
    body = {"name": "old", "serviceid": "web", "ttl": "10s"}
    await web.put("agent/check/register", json=body)

    await web.put("agent/service/register?replace-existing-checks=true", json={"name": "web"})

    assert {} == (await web.get("agent/checks")).json()


INVALID = [
    ("agent/service/register", {}, 400),
    ("agent/service/register", {"name": "a\nb"}, 400),
    ("agent/service/register", {"name": "web", "address": "0.0.0.0"}, 400),
    ("agent/service/register", {"name": "web", "weights": {"passing": 0}}, 400),
    ("agent/service/register", {"name": "web", "check": {"http": "http://x"}}, 400),
    ("agent/service/register", {"name": "web", "check": {"h2ping": "x"}}, 400),
    ("agent/service/register", {"name": "web", "check": {"ttl": "1s", "tcp": "x:1"}}, 400),
    ("agent/service/register", {"name": "web", "port": 70000}, 400),
    ("agent/service/deregister/none", None, 404),
    ("agent/service/maintenance/none?enable=true", None, 404),
    ("agent/service/maintenance/web", None, 400),
    ("agent/maintenance", None, 400),
    ("agent/maintenance?enable=maybe", None, 400),
    ("agent/check/register", {"ttl": "1s"}, 400),
    ("agent/check/register", {"name": "x"}, 400),
    ("agent/check/register", {"name": "x", "ttl": "1s", "serviceid": "none"}, 404),
    ("agent/check/deregister/none", None, 404),
    ("agent/check/pass/none", None, 404),
]


async def test_invalid_requests_are_refused(web):
    """Nothing is registered."""
    for path, body, status in INVALID:
        answer = await web.put(path, json=body)
        assert status == answer.status_code, (path, body, answer.text)
    assert {} == (await web.get("agent/services")).json()


async def test_the_interval_of_a_check_is_at_least_a_second(web):
    """One second is Consul's limit. A number is in nanoseconds."""
    await register(web, name="web", check={"tcp": "127.0.0.1:1", "interval": 10})

    assert "1s" == (await web.get("agent/checks")).json()["service:web"]["Interval"]


async def test_a_name_that_dns_cannot_find_is_accepted_with_a_warning(web, caplog):
    """All other lookups find it."""
    await register(web, name="my service", tags=["urlprefix-/shop strip=/shop", ""])

    (found,) = (await web.get("health/service/my%20service")).json()

    assert ["urlprefix-/shop strip=/shop", ""] == found["Service"]["Tags"]
    assert "DNS cannot find service 'my service'" in caplog.text


async def test_new_tags_do_not_remove_the_checks_of_a_service(web):
    """As in Consul: without its check a failed service would count as healthy."""
    await web.put("agent/service/register", json={"Name": "web", "Check": {"TTL": "60s"}})
    await web.put("agent/check/warn/service:web")
    await web.put("agent/service/register", json={"Name": "web", "Tags": ["new"]})

    (check,) = (await web.get("health/checks/web")).json()
    assert ("warning", ["new"]) == (check["Status"], check["ServiceTags"])


async def test_an_output_that_is_no_unicode_is_refused(web):
    """The agent could never write it to the catalog."""
    await web.put("agent/check/register", json={"Name": "ttl", "TTL": "60s"})
    body = rb'{"Status": "passing", "Output": "\ud800"}'

    assert 400 == (await web.put("agent/check/update/ttl", content=body)).status_code
    assert "" == (await web.get("agent/checks")).json()["ttl"]["Output"]
