"""The format of a secret, and what is derived from it."""

from __future__ import annotations

import ssl
from contextlib import suppress
from typing import Any

import pytest

from quorumkit._tls.certificates import SECRETS_MAX, secret_contexts
from quorumkit._tls.secret import new_secret, read_secret
from quorumkit._tls.secret_keys import SecretCertificates, derive_keys

SECRET = new_secret()
INVALID = {
    "empty": ("", None),
    "password": ("correct horse", None),
    "invented": (f"quorum-secret-{'a' * 64}-{'a' * 8}", None),
    "cut": (SECRET[:-1], None),
    "second line": (f"{SECRET}\nhorse", None),
    "both forms": (SECRET, "site.key"),
    "as a file name": (None, SECRET),
    "no file": (None, "nowhere.key"),
}


@pytest.mark.parametrize("case", INVALID)
def test_only_a_generated_secret_is_accepted_and_no_error_quotes_it(case):
    """A password could be guessed, and a mistyped secret is nearly the real one."""
    with pytest.raises(ValueError, match="secret") as caught:
        read_secret(*INVALID[case], error=ValueError)
    assert "quorum-secret" not in str(caught.value)
    assert "horse" not in str(caught.value)


def test_secret_environment_variables_apply_unless_certificates_are_given(tmp_path, monkeypatch):
    """A variable for another cluster does not disturb a program with certificates."""
    (tmp_path / "site.key").write_text(SECRET)
    monkeypatch.setenv("QUORUM_SECRET_FILE", str(tmp_path / "site.key"))
    assert SECRET == read_secret(None, None, error=ValueError)
    assert read_secret(None, None, has_certificates=True, error=ValueError) is None


def test_the_gossip_key_differs_from_the_ca_key():
    """Each purpose has its own key."""
    assert derive_keys(SECRET, "gossip") != derive_keys(SECRET, "authority")


def test_the_certificates_are_valid_at_any_time_that_a_clock_can_show():
    """A machine without a battery boots in 1970."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = SecretCertificates(SECRET).client_context().wrap_bio(to_client, to_server)
    server = SecretCertificates(SECRET).server_context().wrap_bio(to_server, to_client, True)
    for end in (client, server, client, server):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    chain: list[Any] = [server.getpeercert(), *server.context.get_ca_certs()]
    years = [
        (certificate["notBefore"].split()[3], certificate["notAfter"].split()[3])
        for certificate in chain
    ]
    assert [("1960", "9999")] * 2 == years


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_secret_files_may_use_any_windows_encoding(tmp_path, encoding):
    """In Windows PowerShell 5.1, `quorum secret > site.key` writes UTF-16."""
    (tmp_path / "site.key").write_bytes(f"{SECRET}\r\n".encode(encoding))
    assert [SECRET] == read_secret(None, tmp_path / "site.key", error=ValueError).split()


def test_a_secret_gets_new_contexts_only_after_a_rotation_or_a_fork(monkeypatch):
    """Building them is a large part of the cost of a new client."""
    contexts = secret_contexts(SECRET)
    assert secret_contexts(SECRET) is contexts
    assert secret_contexts(f"{SECRET}\n{new_secret()}") is not contexts
    monkeypatch.setattr("os.getpid", lambda: 0)
    assert secret_contexts(SECRET) is not contexts


def test_the_contexts_of_an_unused_secret_are_evicted():
    """A process that lives through many rotations keeps only the latest ones."""
    contexts = secret_contexts(SECRET)
    for _ in range(SECRETS_MAX):
        secret_contexts(new_secret())
    assert secret_contexts(SECRET) is not contexts
