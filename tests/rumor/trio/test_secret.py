"""The cluster's secret encrypts gossip."""

from __future__ import annotations

import pytest

from quorumkit._tls.secret import new_secret
from rumor import ConfigError, Keyring, open_agent
from tests.rumor.trio.recording_cluster import open_cluster


async def test_only_holders_of_the_secret_join(autojump_clock, tmp_path, monkeypatch):
    """A second line is accepted, for rotation. The variable is ignored."""
    secret, file = new_secret(), tmp_path / "site.key"
    file.write_text(f"{new_secret()}\n{secret}\n")
    monkeypatch.setenv("QUORUM_SECRET", secret)
    async with open_cluster() as cluster:
        seed = await cluster.start(0, secret_file=file)
        await cluster.start(1, secret="\n".join(reversed(file.read_text().split())))
        await cluster.start(2, secret=new_secret())
        await cluster.start(3)

        assert seed.agent.living() == ["m0", "m1"]


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"secret": "hunter2"}, "could be guessed"),
        ({"secret_file": "missing.key"}, "cannot be read"),
        ({"secret": new_secret(), "keyring": Keyring(bytes(32))}, "only one of"),
    ],
)
async def test_an_unusable_secret_is_refused(arguments, text):
    """The error says what is wrong with it."""
    with pytest.raises(ConfigError, match=text):
        async with open_agent("ann", **arguments):
            pass
