"""Warnings at startup about ports without authentication."""

from __future__ import annotations

import pytest
import trustme

from catalog._cluster.config.open_ports import agent_warnings
from catalog_agent.cli.config_file import parse_settings
from catalog_agent.cli.interfaces import interface_warnings
from quorumkit._tls.secret import new_secret

TLS = 'tls = {ca = "ca.pem", cert = "ca.pem", key = "ca.key"}\n'
KEY = 'encrypt = "AAAAAAAAAAAAAAAAAAAAAA=="\n'
DENY = '[acl]\nenabled = true\ndefault_policy = "deny"\n'
HTTP = 'http = "0.0.0.0:8500"\n'
HTTPS = 'https = "[::]:8501"\n[http_settings]\ntls_cert = "b"\ntls_key = "c"\n'
DNS = 'dns = "10.0.0.1:53"\n'


@pytest.mark.parametrize(
    ("text", "remedies"),
    [
        ('bind = "[::1]:1"\nhttp = "unix:///a"\ndns = "localhost:53"', []),
        ('bind = "10.0.0.1:1"', ["set tls", "set encrypt"]),
        (TLS + KEY + 'bind = "10.0.0.1:1"', []),
        (TLS + KEY + 'server = true\ndata_dir = "d"\nbind_wan = "10.0.0.1:2"', ["encrypt_wan"]),
        (HTTP, ["enabled = true"]),
        (HTTP + "[acl]\nenabled = true", ["default_policy"]),
        (HTTP + DENY, ["set https"]),
        (HTTPS, ["tls_client_ca"]),
        (HTTPS + DENY + "report_only = true", ["report_only"]),
        (HTTPS + DENY + 'default = "secret"', ["token default"]),
        (HTTPS + DENY, []),
        (HTTPS + 'tls_client_ca = "a"', []),
        (DNS, ["default_policy"]),
        (DNS + DENY + '[dns_settings]\nrecursors = ["10.0.0.2:53"]', ["remove recursors"]),
    ],
)
def test_each_open_port_has_a_warning_with_its_remedy(text, remedies, tmp_path, monkeypatch):
    """Ports on loopback, and those that require a certificate or a token, have none."""
    monkeypatch.chdir(tmp_path)
    authority = trustme.CA()
    authority.cert_pem.write_to_path("ca.pem")
    authority.private_key_pem.write_to_path("ca.key")
    file = parse_settings('name = "a"\n' + text)

    warnings = [*agent_warnings(file.config), *interface_warnings(file)]

    for remedy, warning in zip(remedies, warnings, strict=True):
        assert remedy in warning


@pytest.mark.parametrize(("acl", "warns"), [(DENY, True), ("", False)])
def test_access_control_with_a_cluster_secret_has_a_warning(acl, warns):
    """Every client has the secret, and so is an administrator."""
    config = parse_settings(f'name = "a"\nsecret = "{new_secret()}"\n{acl}').config

    assert ["cluster secret" in warning for warning in agent_warnings(config)] == [True] * warns
