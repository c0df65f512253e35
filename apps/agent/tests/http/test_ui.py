"""The web page in a real Chromium, with agents as processes."""

from __future__ import annotations

from contextlib import ExitStack, suppress
from importlib.metadata import version

import httpx
import pytest
from playwright.sync_api import expect

from apps.balancer.tests.conftest import wait_until
from benchmarks.agent.browser import (
    CHROMIUM,
    NO_CHROMIUM,
    TIMEOUT_SECONDS,
    PageAgent,
    open_browser,
    open_servers,
)
from catalog import AgentConfig, Service, TtlCheck, blocking
from examples.gpus import Gpus, Worker

pytestmark = [pytest.mark.long, pytest.mark.skipif(CHROMIUM is None, reason=NO_CHROMIUM)]
expect.set_options(timeout=TIMEOUT_SECONDS * 1000)

ACL = '[acl]\nenabled = true\ndefault_policy = "deny"\ninitial_management = "root"\n'


@pytest.fixture(scope="module")
def browser():
    with open_browser() as browser:
        yield browser


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """One server with access control; its HTTP client has the management token."""
    with open_servers(tmp_path_factory.mktemp("ui"), 1, ACL) as (server,):
        server.api.headers["X-Consul-Token"] = "root"
        yield server


@pytest.fixture
def visit(browser):
    """Open a page as a new user; script errors and violations of the policy fail the test."""
    pages, errors = [], []

    def visit(agent, view, token="root", **options):
        page = browser.new_page(**options)
        pages.append(page)
        page.set_default_timeout(TIMEOUT_SECONDS * 1000)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on(
            "console",
            lambda message: errors.append(message.text) if "Policy" in message.text else None,
        )
        if token:
            page.add_init_script(f"sessionStorage.setItem('token', '{token}')")
        response = page.goto(f"{agent.page}#/{view}")
        assert "script-src 'self';" in response.headers["content-security-policy"]
        return page

    yield visit
    for page in pages:
        page.close()
    assert not errors


def panel(page, name):
    return page.get_by_role("region", name=name, exact=True)


def test_the_page_follows_an_election_an_outage_and_a_restart(visit, tmp_path):
    """It is never reloaded, and says when its data is outdated."""
    with open_servers(tmp_path, 3) as servers:
        name = servers[0].wait_leader()
        leader, agent, other = sorted(servers, key=lambda server: server.name != name)
        page = visit(agent, "cluster", token="")
        leading = panel(page, "Servers").get_by_role("row").filter(has_text="leader")
        expect(leading).to_be_visible()

        leader.kill()
        expect(leading.filter(has_not_text=name)).to_be_visible()
        attention = panel(page, "Needs attention")
        expect(attention).to_contain_text("If one more fails, the cluster loses quorum")
        fault = attention.get_by_role("listitem").filter(has_text=f"{name} has failed")
        expect(fault).to_contain_text("1 of 3 instances failing")
        page.get_by_role("link", name="History").press("Enter")
        expect(panel(page, "Events")).to_contain_text(f"the previous leader was {name}")

        agent.kill()
        expect(page.locator("#notice")).to_contain_text("This page is out of date")
        agent.start()
        expect(page.locator("#notice")).to_be_empty()
        expect(panel(page, "Events")).to_contain_text(f"the previous leader was {name}")

        other.kill()
        expect(page.locator("#notice")).to_contain_text("There is no leader")


def test_a_failing_service_shows_its_cause_as_text(visit, server):
    """The screen is narrow. The history then shows the instance's earlier state."""
    name, output = "<i>pay</i> & more?", "<u>connection refused</u>"
    check = {"CheckID": "up", "TTL": "1h", "Status": "passing"}
    page = visit(server, "cluster", viewport={"width": 360, "height": 700})
    expect(panel(page, "Nodes")).to_contain_text("s1")
    server.put("agent/service/register", json={"Name": name, "Tags": ["v2"], "Check": check})
    expect(panel(page, "Recent events")).to_contain_text(f"{name} on s1 registered")

    server.put("agent/check/fail/up", params={"note": f"{output}: run `ping`"})
    expect(panel(page, "Needs attention")).to_contain_text(f"TTL check failed: {output}")
    expect(panel(page, "Needs attention").locator("code")).to_have_text("ping")
    panel(page, "Needs attention").get_by_role("link", name=name).click()
    expect(panel(page, "Instances")).to_contain_text(output)
    expect(panel(page, "Instances")).to_contain_text("critical since")
    assert 360 == page.evaluate("document.documentElement.scrollWidth")

    for text, result in (('"v1" in Service.Tags', "No matching instances"), ("(", "Failed to")):
        page.get_by_label("Filter").fill(text)
        page.keyboard.press("Enter")
        expect(panel(page, "Instances")).to_contain_text(result)
    page.get_by_title("Instances at that time").last.click()
    expect(panel(page, "Earlier instances").get_by_role("img", name="passing")).to_be_visible()


def test_two_users_edit_one_key_and_no_edit_is_lost(visit, server):
    """The second one sees both values and decides; the key keeps its flags."""
    flags = 2**64 - 1
    ann, bob = (visit(server, "keys?key=config/colour") for _ in range(2))
    expect(panel(ann, "config/colour")).to_contain_text("New key")
    server.put(f"kv/config/colour?flags={flags}", content="red")
    for page, text in ((ann, "grün"), (bob, "blue")):
        expect(page.locator("textarea")).to_have_value("red")
        page.locator("textarea").fill(text)

    ann.get_by_role("button", name="Save").click()
    expect(panel(bob, "config/colour").get_by_role("alert")).to_contain_text("grün")
    bob.get_by_role("button", name="Save").click()
    expect(bob.get_by_text("Nothing was written")).to_be_visible()
    assert "grün" == server.api.get("kv/config/colour?raw").text

    bob.get_by_role("button", name="Overwrite with my changes").click()
    expect(ann.locator("textarea")).to_have_value("blue")
    assert flags == server.api.get("kv/config/colour").json()[0]["Flags"]


def test_the_page_shows_what_the_token_may_read(visit, server):
    """It shows nothing without a token, and an error with a wrong one."""
    page = visit(server, "cluster", token="")
    expect(page.locator("main")).to_contain_text("enter a token")
    for secret, result in (("wrong", "Access denied"), ("root", "127.0.0.1")):
        page.locator("summary").click()
        page.get_by_label("Access token").fill(secret)
        page.keyboard.press("Enter")
        expect(page.locator("#app")).to_contain_text(result)


def test_the_rows_of_a_custom_registry_are_live(visit, tmp_path):
    """Its server has none of the standard features, and the agent has none of its classes."""
    config = AgentConfig(
        "s1", server=True, bootstrap_expect=1, bind="127.0.0.1:0", data_dir=tmp_path / "s1"
    )
    with blocking.open_catalog(config, Gpus()) as node, ExitStack() as stack:
        agent = PageAgent(tmp_path, "c1", f'join = ["{node.address}"]\n')
        stack.callback(agent.api.close)
        stack.callback(agent.kill)
        wait_until(lambda: _answers(agent))
        stack.enter_context(node.keep(Gpus.offer, Worker("<b>w1</b>", "h100")))
        page = visit(agent, "tables", token="")
        page.get_by_role("link", name="workers").click()
        rows = panel(page, "Rows")
        expect(rows).to_contain_text("<b>w1</b>")

        with node.keep(Gpus.offer, Worker("w2", "a100")):
            node.do(Gpus.claim, "a100", "training")
            expect(rows).to_contain_text("training")
            page.get_by_label("Where").fill("model=h100")
            page.get_by_label("Where").press("Enter")
            expect(rows).to_contain_text("1 row")
        assert agent.api.get("tables/tokens.token_rows").status_code == 404


def test_the_overview_page_works_with_embedded_servers(visit, tmp_path):
    """They have no history, but the page follows their members and services."""
    config = AgentConfig(
        "s1", server=True, bootstrap_expect=1, bind="127.0.0.1:0", data_dir=tmp_path / "s1"
    )
    with blocking.open_catalog(config) as node, ExitStack() as stack:
        agent = PageAgent(tmp_path, "c1", f'join = ["{node.address}"]\n')
        stack.callback(agent.api.close)
        stack.callback(agent.kill)
        wait_until(lambda: _answers(agent))
        page = visit(agent, "cluster", token="")
        expect(panel(page, "Servers")).to_contain_text("leader")
        expect(panel(page, "Nodes").get_by_role("cell", name=version("quorumkit"))).to_have_count(2)
        node.register(Service("web", port=8123, checks=[TtlCheck(60.0)]))
        expect(panel(page, "Needs attention")).to_contain_text("service web")
        page.get_by_role("link", name="Services", exact=True).click()
        expect(page.locator("main")).to_contain_text("web")


def _answers(agent):
    with suppress(httpx.TransportError):
        return agent.api.get("tables").is_success
