"""Servers as they are deployed: each on a host of its own, with the system's resolver and TCP.

The hosts are network namespaces. Each test runs again as a program inside new namespaces.
"""

from __future__ import annotations

import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path
from pkgutil import resolve_name

import pytest

from benchmarks.hosts import HUB, ISOLATED, Host, create_network, obstacle, shell, wait_until

pytestmark = pytest.mark.long

ROOT = Path(__file__).resolve().parent.parent.parent
PROGRAMS = Path(__file__).with_name("programs.py")
SECONDS_MAX = 90
"""The limit for each wait. It is far above the usual time, for a loaded machine."""
NAMES = ("ann", "bob", "cem")
SILENT_NAME_SERVER = "10.9.0.253"


def isolated(scenario):
    """Make a test of a function that takes a `Site`."""

    def test(tmp_path):
        if problem := obstacle():
            pytest.skip(problem)
        line = [*ISOLATED, sys.executable, "-m", "tests.networks.test_networks"]
        line += [f"{scenario.__module__}:{scenario.__name__}.scenario", tmp_path]
        done = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, check=False)
        logs = [f"{log.parent.name}: {log.read_text()[-1500:]}" for log in tmp_path.glob("*/log")]
        assert done.returncode == 0, "\n".join([done.stderr, *logs])

    vars(test)["scenario"], test.__doc__ = scenario, scenario.__doc__
    return test


class Site:
    """Three hosts for servers, one for a client, and a name server that knows `names`."""

    def __init__(self, folder):
        create_network()
        self.secret_file = folder / "site.key"
        self.secret_file.write_text(run_quorum("secret").stdout)
        self.folder = folder
        self.servers = [Host(name, number, folder) for number, name in enumerate(NAMES, 1)]
        self.client = Host("web", 10, folder)
        self.names = {}
        self.is_dns_up = True
        self.update_names()
        threading.Thread(target=self._answer, args=[_dns_port(HUB)], daemon=True).start()

    def update_names(self):
        """Let DNS have the present address of each server."""
        self.names |= {f"{host.name}.shop": host.ip for host in self.servers}

    def silence_first_name_server(self):
        """Let each lookup wait 5 s for a name server that does not answer."""
        shell(f"ip address add {SILENT_NAME_SERVER}/24 dev br0")
        self._silent = _dns_port(SILENT_NAME_SERVER)
        for host in (*self.servers, self.client):
            servers = f"nameserver {SILENT_NAME_SERVER}\nnameserver {HUB}\n"
            (host.folder / "resolv.conf").write_text(servers)

    def start_cluster(self, host_of=lambda host: f"{host.name}.shop"):
        """Start a Raft server on each of the three hosts."""
        members = ",".join(f"{host.name}={host_of(host)}:7000" for host in self.servers)
        for host in self.servers:
            host.python(PROGRAMS, "server", host.name, members, self.secret_file)

    def _answer(self, port):
        while True:
            query, source = port.recvfrom(512)
            if self.is_dns_up:
                port.sendto(_dns_answer(query, self.names), source)


def _dns_port(address):
    port = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    port.bind((address, 53))
    return port


def _dns_answer(query, names):
    import dns.message  # noqa: PLC0415 - only the scenarios need it
    import dns.rrset  # noqa: PLC0415

    request = dns.message.from_wire(query)
    response = dns.message.make_response(request, recursion_available=True)
    (question,) = request.question
    if (address := names.get(question.name.to_text(omit_final_dot=True))) is None:
        response.set_rcode(dns.rcode.NXDOMAIN)
    elif question.rdtype == dns.rdatatype.A:
        response.answer.append(dns.rrset.from_text(question.name, 0, "IN", "A", address))
    return response.to_wire()


def run_quorum(*arguments):
    """Run the command `quorum` outside the hosts, as an operator's machine would."""
    line = [sys.executable, "-m", "quorum", *map(str, arguments)]
    return subprocess.run(line, capture_output=True, text=True, check=False)


def expect(text, *hosts, times=1):
    """Wait until each host has printed the text, from now on."""
    before = {host: host.output.count(text) for host in hosts}
    for host, count in before.items():
        wanted = count + times
        is_there = wait_until(lambda: host.output.count(text) >= wanted, SECONDS_MAX)  # noqa: B023
        assert is_there, f"{host.name} has not printed {text!r}"


def expect_writes(*hosts):
    """Wait for two writes at each host: the first may have been acknowledged before a fault."""
    expect("wrote", *hosts, times=2)


def set_up_with_one_secret(site, command, address_option, *first_options):
    """Type one command on each machine. Type it again on one that has lost its disk."""
    ann, _, cem = site.servers
    first, secret = f"{ann.ip}:7000", f"--secret-file={site.secret_file}"

    def start(host):
        words = command.format(name=host.name).split()
        own = first_options if first_options and host is ann else ("--join", first)
        host.python("-m", *words, secret, address_option, f"{host.ip}:7000", *own)

    def is_whole():
        return "can lose 1 server" in run_quorum("status", first, secret).stderr

    if not first_options:
        assert 0 == run_quorum("init", ann.folder / "data").returncode
    for host in site.servers:
        start(host)
    assert wait_until(is_whole, SECONDS_MAX)
    cem.kill()
    shutil.rmtree(cem.folder / "data")
    start(cem)
    assert wait_until(is_whole, SECONDS_MAX)
    assert "the same secret" in run_quorum("status", first).stderr
    assert 0 == run_quorum("backup", "save", first, site.folder / "backup", secret).returncode


def expect_refusal_without_secret(host, command):
    assert 1 == host.python("-m", *command.split(), "--bind", f"{host.ip}:7000").wait(SECONDS_MAX)
    assert "quorum secret > site.key" in host.output


@isolated
def test_cluster_setup_needs_one_secret_and_one_command_per_machine(site):
    """The cluster then survives the loss of its first server."""
    command = "quorum serve quorum.batteries:Counter --data-dir data"
    expect_refusal_without_secret(site.servers[0], command)
    set_up_with_one_secret(site, command, "--bind")
    site.servers[0].kill()
    site.client.python(PROGRAMS, "client", f"{site.servers[1].ip}:7000", 15, site.secret_file)
    expect_writes(site.client)


@isolated
def test_servers_start_whatever_their_host_names_resolve_to(site):
    """One name resolves to loopback, as on Debian; one is stale; and one does not resolve yet."""
    ann = site.servers[0]
    (ann.folder / "hosts").write_text("127.0.0.1 localhost\n127.0.1.1 ann.shop\n")
    site.names["bob.shop"] = "10.9.0.99"
    del site.names["cem.shop"]
    site.start_cluster()
    said = "cem.shop:7000: the lookup of its name failed", "bob.shop:7000 at 10.9.0.99: "
    assert wait_until(lambda: all(text in ann.output for text in said), SECONDS_MAX)
    site.update_names()
    expect_writes(*site.servers)
    assert re.search(r"is connected to \w+ again", ann.output)


@isolated
def test_a_cluster_survives_a_dns_outage_and_address_changes(site):
    """First the network breaks while DNS is away. Then all addresses change, and DNS follows."""
    ann, bob, cem = site.servers
    site.start_cluster()
    expect_writes(*site.servers)

    site.is_dns_up = False
    ann.cut_off(bob, cem)
    bob.cut_off(cem)
    expect("has had no leader", *site.servers)
    time.sleep(2)  # the longer the break, the more connections have ended
    ann.reconnect(bob, cem)
    bob.reconnect(cem)
    expect_writes(*site.servers)

    site.is_dns_up = True
    for number, host in enumerate(site.servers, 21):
        host.move(number)
    site.update_names()
    expect_writes(*site.servers)


@isolated
def test_the_registry_works_while_the_first_name_server_is_silent(site):
    """An agent finds its seed, and a client its agent."""
    ann, bob, _ = site.servers
    site.silence_first_name_server()
    ann.python(PROGRAMS, "agent", "ann", f"{ann.ip}:8300", site.secret_file)
    expect("leader: ann", ann)
    bob.python(PROGRAMS, "agent", "bob", f"{bob.ip}:8300", site.secret_file, "ann.shop:8300")
    site.client.python(PROGRAMS, "registry_client", "ann.shop:8300", site.secret_file)
    expect("leader: ann", bob, site.client)


@isolated
def test_the_registry_follows_dns_to_new_addresses(site):
    """One agent's name means loopback to itself, and DNS never learns that of the client agent."""
    hosts = [*site.servers, site.client]
    (hosts[0].folder / "hosts").write_text("127.0.0.1 localhost\n127.0.1.1 ann.shop\n")
    for host in hosts:
        role = "client" if host is site.client else "server"
        host.python(PROGRAMS, "named_agent", host.name, role, site.secret_file)
    expect(f"web is at {sorted(host.ip for host in hosts)}", *hosts)

    for number, host in enumerate(hosts, 21):
        host.move(number)
    site.update_names()
    expect(f"web is at {sorted(host.ip for host in hosts)}", *hosts)


@isolated
def test_raft_works_while_the_first_name_server_is_silent(site):
    """Each lookup takes longer than a connection may take, and longer than the client's timeout."""
    site.silence_first_name_server()
    site.start_cluster()
    site.client.python(
        PROGRAMS, "client", ",".join(f"{name}.shop:7000" for name in NAMES), 3, site.secret_file
    )
    expect_writes(*site.servers, site.client)


@isolated
def test_a_client_falls_back_to_its_load_balancer(site):
    """The advertised addresses are unreachable. A write that cannot be sent is not in doubt."""
    balancer, client = Host("balancer", 11, site.folder), site.client
    client.cut_off(*site.servers)
    site.start_cluster(lambda host: host.ip)
    process = balancer.python(PROGRAMS, "load_balancer", site.servers[0].ip)
    expect_writes(*site.servers)
    client.python(PROGRAMS, "client", f"{balancer.ip}:7000", 5, site.secret_file)
    expect_writes(client)
    before = len(client.output)
    for _ in range(3):
        process.send_signal(signal.SIGHUP)
        expect("wrote", client, times=3)
    assert "Unavailable" not in client.output[before:]
    assert "Indeterminate" not in client.output[before:]

    client.cut_off(balancer)
    expect("Unavailable", client)
    assert f"{balancer.ip}:7000" in client.output.rpartition("Unavailable")[2]
    client.reconnect(balancer)
    expect_writes(client)


if __name__ == "__main__":
    resolve_name(sys.argv[1])(Site(Path(sys.argv[2])))
