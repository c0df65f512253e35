"""`catalog acl`, with a server behind it."""

from __future__ import annotations

import io
import json
from pathlib import Path
from uuid import uuid4

import pytest
import trio

from catalog import Service
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import AccessRole, Identity, Policy, Token
from catalog_agent.cli import main
from catalog_agent.cli.config_file import parse_settings
from catalog_agent.cli.connection import TOKEN_VARIABLE
from catalog_agent.cli.reload import Configured

LIMIT_SECONDS = 60


@pytest.fixture
def run(agent, capsys, monkeypatch):
    """Run the command with the management token; return its status, output and errors."""
    monkeypatch.setenv(TOKEN_VARIABLE, "root")

    async def run(*arguments: str | Path) -> tuple[int, str, str]:
        line = [*map(str, arguments), "--agent", agent.address]
        with trio.fail_after(LIMIT_SECONDS):
            status = await trio.to_thread.run_sync(main, line)
        out, errors = capsys.readouterr()
        return status, out, errors

    return run


async def test_a_token_is_created_explained_and_deleted(run, tmp_path):
    """The policy comes from a file, and the secret can be read from a file too."""
    rules, secret = tmp_path / "ops.hcl", tmp_path / "secret"
    rules.write_text('key_prefix "app/" { policy = "write" }\n')
    assert (0, "", "") == await run("acl", "set-policy", "ops", rules)
    assert 0 == (await run("acl", "set-role", "team", "--policy", "ops"))[0]
    _, out, _ = await run("acl", "create", "--role", "team", "--service", "web", "--json")
    token = json.loads(out)
    secret.write_text(token["secret"] + "\n")

    assert 0 == (await run("kv", "put", "app/a", "1", "--token-file", secret))[0]
    status, _, errors = await run("kv", "put", "b", "1", "--token-file", secret)
    assert status == 1
    assert f"'{token['accessor']}' lacks permission 'key:write' on \"b\"" in errors

    _, out, _ = await run("acl", "explain", "--accessor", token["accessor"])
    assert 'key_prefix "app/" { policy = "write" }' in out
    asked = ("key", "write", "app/a", "--accessor", token["accessor"])
    status, out, _ = await run("acl", "explain", *asked)
    assert (status, out.strip()) == (
        0,
        'allowed by key_prefix "app/" { policy = "write" } of policy \'ops\'',
    )
    assert 1 == (await run("acl", "explain", "acl", "--accessor", token["accessor"]))[0]
    assert "there is no resource 'keys'" in (await run("acl", "explain", "keys"))[2]

    assert 0 == (await run("acl", "delete", token["accessor"]))[0]
    status, _, errors = await run("kv", "get", "app/a", "--token-file", secret)
    assert status == 1
    assert "ACL not found" in errors


async def test_lists_show_names_and_no_secrets(run, tmp_path):
    """The command lists tokens with their grants, roles, and policies with their rules."""
    rules = tmp_path / "ops.json"
    rules.write_text('{"operator": "read"}')
    await run("acl", "set-policy", "ops", rules, "--description", "for operators")
    await run("acl", "set-role", "team", "--policy", "ops")
    await run("acl", "create", "--role", "team", "--node", "n1", "--ttl", "600")

    tokens = (await run("acl", "tokens"))[1]
    assert "role team, node n1" in tokens
    assert "root" not in tokens
    assert "for operators" in (await run("acl", "policies"))[1]
    assert rules.read_text() == (await run("acl", "policies", "ops"))[1].strip()
    assert "team" in (await run("acl", "roles"))[1]

    assert 0 == (await run("acl", "delete-role", "team"))[0]
    assert 0 == (await run("acl", "delete-policy", "ops"))[0]
    assert 1 == (await run("acl", "delete-policy", "ops"))[0]


async def test_an_empty_name_selects_no_role_policy_or_token(run, tmp_path):
    """It comes from an unset variable in a script. To a query it means all, or one's own token."""
    rules = tmp_path / "ops.json"
    rules.write_text('{"operator": "read"}')
    await run("acl", "set-policy", "ops", rules)
    await run("acl", "set-role", "team", "--policy", "ops")
    before = [await run("acl", kind, "--json") for kind in ("roles", "policies", "tokens")]

    done = [await run("acl", verb, "") for verb in ("delete-role", "delete-policy", "update")]

    assert before == [await run("acl", kind, "--json") for kind in ("roles", "policies", "tokens")]
    assert [2, 2, 2] == [status for status, _, _ in done]
    assert 2 == (await run("acl", "explain", "key", "write", "a", "--accessor", ""))[0]


async def test_a_change_keeps_the_restriction_to_data_centres(run, agent, tmp_path, monkeypatch):
    """Consul's clients and `import-consul` set it. The command has no flag to repeat it."""
    web = (Identity("service", "web", ("elsewhere",)),)
    token = Token(str(uuid4()), str(uuid4()), policies=("ops",), roles=("team",), identities=web)
    root = agent.with_token("root")
    await root.do(
        Tokens.set_policy, Policy(str(uuid4()), "ops", "", "for operators", ("elsewhere",))
    )
    await root.do(Tokens.set_role, AccessRole(str(uuid4()), "team", identities=web))
    await root.do(Tokens.set_token, token)
    rules = tmp_path / "ops.hcl"
    rules.write_text('service "web" { policy = "write" }')
    grants = ("--policy", "ops", "--service", "web")

    assert 0 == (await run("acl", "set-policy", "ops", rules))[0]
    assert 0 == (await run("acl", "set-role", "team", *grants))[0]
    assert 0 == (await run("acl", "update", token.accessor, "--role", "team", *grants))[0]

    assert "for operators" in (await run("acl", "policies"))[1]
    monkeypatch.setenv(TOKEN_VARIABLE, token.secret)
    assert "does not permit" in (await run("acl", "explain", "service", "write", "web"))[2]


async def test_a_new_description_takes_no_permissions_from_a_token(run):
    """An update without any flag does."""
    accessor = json.loads((await run("acl", "create", "--service", "web", "--json"))[1])["accessor"]
    assert 2 == (await run("acl", "update", accessor, "--description", "new"))[0]
    assert "service web" in (await run("acl", "tokens"))[1]
    assert 0 == (await run("acl", "update", accessor))[0]
    assert "service web" not in (await run("acl", "tokens"))[1]


async def test_a_change_of_a_role_keeps_what_it_does_not_name(run):
    """A new description takes no permissions, and new permissions leave the description."""
    await run("acl", "set-role", "team", "--service", "web", "--description", "for people")
    assert 2 == (await run("acl", "set-role", "team", "--description", "new"))[0]
    assert 0 == (await run("acl", "set-role", "team", "--service", "api"))[0]
    assert "service api  for people" in (await run("acl", "roles"))[1]


async def test_a_change_by_id_keeps_the_name(run, tmp_path):
    """If the name were lost, the next change by name would create a duplicate that no token has."""
    rules = tmp_path / "ops.json"
    rules.write_text('{"operator": "read"}')
    for change, listing, rest in (("set-policy", "policies", [rules]), ("set-role", "roles", [])):
        await run("acl", change, "ops", *rest)
        ids = {
            row["name"]: row["id"] for row in json.loads((await run("acl", listing, "--json"))[1])
        }
        assert 0 == (await run("acl", change, ids["ops"], *rest))[0]
        assert "ops" in (await run("acl", listing))[1]


async def test_an_agent_gets_a_token_of_its_own(run, agent, monkeypatch):
    """The token serves callers that present none, and an empty argument removes it."""
    assert 0 == (await run("acl", "agent-token", "default", "root"))[0]
    monkeypatch.setattr("sys.stdin", io.StringIO())
    assert 2 == (await run("acl", "agent-token", "default", "-"))[0]
    await agent.put("a", b"")
    assert 0 == (await run("acl", "agent-token", "default", ""))[0]


async def test_a_second_acl_bootstrap_is_refused_with_reset_instructions(run):
    """This cluster has a management token from its configuration."""
    status, _, errors = await run("acl", "bootstrap")

    assert status == 1
    assert "reset index" in errors


async def test_a_list_without_a_token_says_that_it_may_be_incomplete(run, monkeypatch):
    """Otherwise the registry would look empty."""
    assert "" == (await run("members"))[2]
    monkeypatch.delenv(TOKEN_VARIABLE)
    assert "incomplete without a token" in (await run("members"))[2]


async def test_the_anonymous_token_gets_a_policy(run, agent):
    """It has a name in place of its accessor ID."""
    assert 0 == (await run("acl", "update", "anonymous", "--policy", "builtin/global-read-only"))[0]
    assert await agent.get("a") is None


async def test_the_acl_mode_is_shown_and_changed(run):
    """What the command line does not name stays as it is."""
    for arguments, expected in (
        ((), "enforced (default deny)"),
        (("report-only",), "report-only (default deny)"),
        (("--default-policy", "allow"), "report-only (default allow)"),
        (("off",), "off"),
        (("enforce", "--primary", "dc2"), "enforced (default allow, tokens from dc2)"),
        (("--primary", "dc1"), "enforced (default allow)"),
    ):
        assert (0, f"access control is {expected}\n", "") == await run("acl", "mode", *arguments)
    status, _, errors = await run("acl", "accept-primary")
    assert status == 1
    assert "copies no tokens" in errors


async def test_a_reload_changes_no_acl_mode_and_names_the_command(agent):
    """A restart would not help either, so it asks for none."""
    table = 'name = "n1"\n[acl]\nenabled = true\ndefault_policy = "deny"\n'
    configured = Configured(agent, parse_settings(table))
    await agent.with_token("root").register(Service("web"))

    (line,) = await configured.apply(parse_settings(f"{table}report_only = true"))
    assert "`catalog acl mode`" in line
    assert not (await agent.read(Tokens.enforcement)).report_only
    assert ("nothing has changed",) == await configured.apply(parse_settings(table))
