"""The credentials of a health check are only for its agent and for those who may change it."""

from __future__ import annotations

import pytest
import trio

from catalog import HttpCheck, Service
from catalog._agent.local.registrar import Registrar
from catalog._agent.lookups import Lookups
from catalog._registry.services.checks import ScriptCheck
from catalog._registry.services.credentials import public_check, public_url
from tests.catalog.agent.access.conftest import ROOT

SECRET = "hunter2"
CHECK = HttpCheck(
    f"http://ann:{SECRET}@127.0.0.1:1/", headers={"X-Key": SECRET}, body=SECRET, interval=0.1
)
WEB = Service("web", checks=[CHECK])


async def test_a_reader_of_a_service_sees_no_credentials(agent, make_token, eventually, caplog):
    """Each service's token may read all other services, so it could read their passwords."""
    root, everything = agent.with_token(ROOT), {"": {"policy": "read"}}
    rules = {"node_prefix": everything, "service_prefix": everything}
    reader = agent.with_token(await make_token(agent, rules))
    await root.register(WEB)

    async def has_failed():
        return "GET http" in repr(await reader.call(Registrar.checks))

    await eventually(has_failed)
    assert SECRET not in repr(await reader.call(Lookups.lookup, "web", healthy=False))
    for read in (Registrar.services, Registrar.checks):
        assert SECRET not in repr(await reader.call(read))
    assert SECRET not in caplog.text
    assert await root.call(Registrar.service, "web") == WEB

    shown = await reader.call(Registrar.service, "web")
    with pytest.raises(trio.TooSlowError), trio.fail_after(0.05):
        await reader.call(Registrar.service, "web", unlike=shown)


def test_only_the_user_and_the_password_of_a_url_are_removed():
    """A password may contain an `@`, and so may a path."""
    assert public_url("https://ann:a@b@host:1/@me?x=//y@z") == "https://host:1/@me?x=//y@z"
    assert public_url("http://host/a//b@c") == "http://host/a//b@c"


def test_arguments_of_scripts_are_not_shown():
    """A value's `repr` ends up in logs and errors."""
    assert public_check(ScriptCheck(["ping-db", SECRET])).args == ("ping-db",)
