"""Crash detection against real firewalls, proxies and forks. ann monitors bob, the victim."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from benchmarks.hosts import wait_until
from tests.networks.gossip_programs import HIDDEN_PORT, PORT
from tests.networks.test_networks import SECONDS_MAX, isolated

NFT = shutil.which("nft", path=f"{os.environ['PATH']}:/usr/sbin")
PROGRAMS = Path(__file__).with_name("gossip_programs.py")
ATTACK_SECONDS = 1.5
"""More than twice the time that crash detection needs."""

REJECT_TCP = f"tcp dport {PORT} tcp flags syn reject with tcp reset"
REJECT_UDP = "ip protocol udp reject"
REJECT_ANN = "ip saddr 10.9.0.1 reject"

pytestmark = [pytest.mark.long, pytest.mark.skipif(not NFT, reason="it needs nftables")]


def run_at(host, *command):
    line = ["ip", "netns", "exec", host.name, *command]
    return subprocess.run(line, stdout=subprocess.PIPE, text=True, check=True).stdout


def add_rule(host, table, hook, rule):
    run_at(host, NFT, f"table ip {table} {{ chain c {{ type {hook} priority 0; {rule}; }}; }}")


@contextmanager
def firewall(host, rule, hook="input"):
    add_rule(host, "firewall", f"filter hook {hook}", rule)
    yield
    run_at(host, NFT, "delete table ip firewall")


@contextmanager
def printing(text, *hosts):
    """Wait after the block until each host has printed the text once more."""
    before = {host: host.output.count(text) for host in hosts}
    yield
    has_printed = lambda: all(host.output.count(text) > count for host, count in before.items())
    assert wait_until(has_printed, SECONDS_MAX), text


def start(host, *options):
    with printing(f"Joined {host.name}", host):
        return host.python(PROGRAMS, "member", host.name, host.ip, *options)


def wait_monitored(host):
    """Wait until the host has an inbound stream that stays open."""

    def is_monitored():
        command = ("ss", "-Htn", "state", "established", f"sport = :{PORT}")
        streams = run_at(host, *command)
        time.sleep(0.3)
        return streams and streams == run_at(host, *command)

    assert wait_until(is_monitored, SECONDS_MAX)


class Cluster:
    """Three members. If bob is `hidden`, a proxy forwards its streams, and NAT its datagrams."""

    def __init__(self, site, *options):
        ann, self.bob, cem = site.servers
        self.others, self.options = (ann, cem), options
        for host in self.others:
            start(host, *(option for option in options if option != "hidden"))
        if "hidden" in options:
            rule = f"udp dport {PORT} redirect to :{HIDDEN_PORT}"
            add_rule(self.bob, "nat", "nat hook prerouting", rule)
            self.start_proxy()
        self.start_bob()

    def start_proxy(self):
        with printing("forwarding", self.bob):
            self.proxy = self.bob.python(PROGRAMS, "tcp_proxy", self.bob.ip)

    def start_bob(self, *options):
        with printing("Joined bob", *self.others):
            self.process = start(self.bob, *self.options, *options)
        wait_monitored(self.bob)

    def crash_bob(self):
        with printing("Failed bob", *self.others):
            self.process.kill()

    @contextmanager
    def paused(self):
        self.process.send_signal(signal.SIGSTOP)
        yield
        self.process.send_signal(signal.SIGCONT)

    def assert_no_failure(self):
        time.sleep(ATTACK_SECONDS)
        assert not any("Failed" in host.output for host in (self.bob, *self.others))


@isolated
def test_firewall_rejects_and_pauses_are_not_reported_as_crashes(site):
    """A real crash is, even if a forked child survives; the member then rejoins without seeds."""
    cluster = Cluster(site)
    rules = [(rule, "input") for rule in (REJECT_TCP, REJECT_UDP, REJECT_ANN, "reject")]
    for rule, hook in [*rules, ("reject", "output")]:
        with firewall(cluster.bob, rule, hook):
            cluster.assert_no_failure()
    with cluster.paused():
        time.sleep(3)
    cluster.assert_no_failure()
    with printing("forked", cluster.bob):
        cluster.process.send_signal(signal.SIGUSR1)
    cluster.crash_bob()
    cluster.start_bob("unseeded")


@isolated
def test_stream_resets_and_a_dead_proxy_are_not_reported_as_crashes(site):
    """A crash behind the proxy is detected."""
    cluster = Cluster(site, "hidden")
    for rule in ("accept", REJECT_UDP, REJECT_ANN):
        with firewall(cluster.bob, rule):
            cluster.proxy.send_signal(signal.SIGUSR1)
            cluster.assert_no_failure()
        wait_monitored(cluster.bob)
    cluster.crash_bob()
    cluster.start_bob()
    cluster.proxy.kill()
    time.sleep(ATTACK_SECONDS)
    assert [host.output.count("Failed") for host in cluster.others] == [1, 1]


@isolated
def test_a_member_returns_after_a_double_fault(site):
    """Its proxy dies while it is paused, or while its datagrams are not forwarded either."""
    cluster = Cluster(site, "hidden")
    for fault in (cluster.paused(), firewall(cluster.bob, REJECT_UDP)):
        wait_monitored(cluster.bob)
        with printing("Joined bob", *cluster.others), fault:
            with printing("Failed bob", *cluster.others):
                cluster.proxy.kill()
            cluster.start_proxy()


@isolated
def test_probes_detect_the_crashes_that_streams_cannot(site):
    """A child forked in C keeps the sockets open, and the member `web` holds no stream."""
    cluster, web = Cluster(site, "impatient"), site.client
    with printing("Joined web", *site.servers), printing("Joined bob", web):
        start(web, "impatient", "streamless")
    cluster.assert_no_failure()
    with printing("Failed bob", web):
        cluster.crash_bob()
    cluster.start_bob()
    with printing("forked", cluster.bob):
        cluster.process.send_signal(signal.SIGUSR2)
    with printing("Failed web", *cluster.others):
        web.kill()
        cluster.crash_bob()
