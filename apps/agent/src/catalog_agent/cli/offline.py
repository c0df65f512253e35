"""The commands that need no running agent."""

from __future__ import annotations

import base64
import secrets
import tomllib
from pathlib import Path
from typing import Literal

from cyclopts import App

from catalog.lowlevel import DATACENTER, ROLE_NAME
from catalog_agent.cli import certificates
from catalog_agent.cli.app import build_app, version_line
from catalog_agent.cli.config_file import load_settings
from catalog_agent.cli.output import say
from catalog_agent.cli.parameters import Count, Names, Seconds, at_most_one
from catalog_agent.demo.run import Options, run
from catalog_agent.exit_status import USAGE, Failure
from quorumkit import read_text_file

AUTHORITY_DAYS = 3650
CERTIFICATE_DAYS = 365

tls = App(name="tls", help="Create certificates.")


def demo(
    *,
    seconds: Seconds = 5.0,
    servers: Literal[3, 5] = 3,
    datacenters: Literal[1, 2, 3] = 1,
    partition: bool = False,
    stay: bool = False,
    keep: Path | None = None,
    json: bool = False,
) -> int:
    """Run a cluster of real processes, kill some of them, and check that no data is lost.

    The demo starts three servers and two client agents on free loopback ports. Providers offer an
    HTTP service, one of them without an agent. A consumer calls the providers that it finds, and
    writers write keys. The demo then kills the leader, a provider and a client agent's node, and
    restarts the old leader from its disk. It checks that no acknowledged write was lost, that the
    consumer saw each change, that the provider without an agent stayed listed, and that the
    restarted server caught up.

    With --datacenters 2 or 3 it starts several clusters with a simulated WAN between them. It kills
    all providers of the first data centre, so that the consumer fails over to the next one, and
    restarts them. Then it partitions the WAN. It checks that each data centre kept serving writes
    and reads, and could read the others' writes afterwards.

    The exit status is 1 if a check fails. The demo leaves no processes or files behind.

    Args:
        seconds: How long to run under load before the first kill. The rest takes about 20 s.
        servers: The number of servers in each data centre.
        datacenters: The number of data centres; with several, the demo partitions the WAN.
        partition: Partition a serverless cluster instead, use both sides, then heal it.
        stay: Keep the cluster and its web UI running until Ctrl-C.
        keep: Keep data directories and logs in this new directory.
        json: Print only a JSON summary at the end.

    """
    at_most_one(partition=partition, datacenters=datacenters > 1)
    return run(
        Options(
            seconds=seconds,
            servers=servers,
            datacenters=datacenters,
            partition=partition,
            json=json,
            keep=keep,
            stay=stay,
        )
    )


@tls.command
def create(
    role: Literal["ca", "server", "client", "user"],
    /,
    *names: str,
    directory: Path = Path(),
    datacenter: str = "dc1",
    days: Count | None = None,
    host: Names = (),
) -> None:
    """Create a certificate authority, or create or renew certificates that it signs.

    `catalog tls create ca` writes ca.pem and ca.key. `catalog tls create server s1 s2 s3` writes
    s1.pem, s1.key and so on. The role `client` is for a client agent, and `user` for an application
    or a person.

    To renew a certificate, run the same command again. An existing key is kept; move it aside to
    get a new one.

    Args:
        names: The names of agents or users.
        directory: The directory for certificates and keys.
        datacenter: The data centre in which the certificates are valid.
        days: The validity period. Default: 365, or 3650 for a CA.
        host: A host name or IP address for HTTPS clients, besides localhost. May be repeated.

    """
    if (role == "ca") == bool(names):
        raise Failure("ca takes no NAME, and the other roles need one", USAGE)
    for name in (*names, *host):
        if name in ("", "ca") or "/" in name or ROLE_NAME.fullmatch(name):
            raise Failure(f"{name!r} cannot be used as a name; choose another", USAGE)
    for name in host:
        if "," in name or name.count(":") == 1:
            raise Failure(f"--host takes one host without a port, not {name!r}", USAGE)
    if not DATACENTER.fullmatch(datacenter):
        raise Failure(f"{datacenter!r} is not the name of a data centre, such as dc1", USAGE)
    try:
        if role == "ca":
            certificates.create_authority(directory, days or AUTHORITY_DAYS)
        for name in names:
            certificates.create_certificate(
                directory,
                name,
                role,
                datacenter=datacenter,
                hosts=host,
                days=days or CERTIFICATE_DAYS,
            )
    except OverflowError:
        raise Failure(f"{days} days end after the last date that can be written") from None


def keygen() -> None:
    """Print a new gossip encryption key."""
    say(base64.b64encode(secrets.token_bytes(32)).decode())


def validate(file: Path, /) -> None:
    """Check a configuration file and its certificate."""
    settings = load_settings(file, with_tls=False)
    config = settings.config
    files = *tomllib.loads(read_text_file(file)).get("tls", {}).values(), config.secret_file
    absent = [str(path) for path in files if path and not Path(path).expanduser().exists()]
    if not absent:
        config = load_settings(file).config
        config.load_tls()  # this also checks the secret
    expires = None if absent else config.check_certificate()
    kind = "a server" if config.server else "a client"
    say(f"{file} describes {kind}, {config.name}, with {len(settings.services)} services")
    if expires is not None:
        say(f"its certificate is valid until {expires:%Y-%m-%d %H:%M:%S} UTC")
    if absent:
        say(f"not checked, because it is not on this machine: {', '.join(absent)}")


def completion(shell: Literal["bash", "zsh", "fish", "powershell"], /) -> None:
    """Print a shell completion script.

    For example: catalog completion bash > ~/.local/share/bash-completion/completions/catalog
    """
    say(build_app().generate_completion(shell=shell))


def version() -> None:
    """Print the version."""
    say(version_line())
