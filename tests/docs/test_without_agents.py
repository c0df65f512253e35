"""The programs and commands of docs/tutorials/without-agents.md run as they are written."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from catalog import blocking
from quorumkit import free_ports
from tests.docs.test_registries import DOCS, blocks
from tests.docs.test_web_applications import wait_until

PAGE = (DOCS / "tutorials" / "without-agents.md").read_text()
PORTS = ("8301", "8302", "8303", "8001", "8002")


class Terminals:
    """Runs the page's commands in a directory, with free ports in place of the page's."""

    def __init__(self, directory, stack):
        self._directory, self._stack = directory, stack
        self.ports = dict(zip(PORTS, free_ports(len(PORTS)), strict=True))
        page = re.sub("|".join(PORTS), lambda port: str(self.ports[port[0]]), PAGE)
        self.commands = {name: text.splitlines() for name, text in blocks(page, "commands").items()}
        for name, code in blocks(page, "file").items():
            (directory / name).write_text(code)

    def start(self, line, **options):
        """Start a command in a new shell, which becomes that process, so that `kill` reaches it."""
        script = "\n".join([*self.commands["variables"], f"exec env {line}"])
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        process = subprocess.Popen(
            ["/bin/sh", "-c", script],
            cwd=self._directory,
            env=os.environ | {"PATH": path},
            text=True,
            **options,
        )
        self._stack.callback(self._stack.enter_context(process).kill)
        return process

    def run(self, name):
        """Run a block with one command, which must succeed, and return its output."""
        (line,) = self.commands[name]
        process = self.start(line, stdout=subprocess.PIPE)
        output, _ = process.communicate(timeout=300)
        assert 0 == process.returncode, output
        return output

    def instances(self):
        """Return the `create_index` of each healthy instance, by port."""
        servers = [f"127.0.0.1:{self.ports[port]}" for port in PORTS[:3]]
        secret_file = self._directory / "site.key"
        with blocking.connect(servers, secret_file=secret_file, wait=True, timeout=60) as registry:
            found = registry.lookup("web").instances
        return {instance.service.port: instance.service.create_index for instance in found}


@pytest.fixture
def terminals(tmp_path):
    with ExitStack() as stack:
        yield Terminals(tmp_path, stack)


def wait_for_answers(consumer, output, ports, count=20):
    """Wait until the consumer has made more calls, and each of these providers has answered one."""
    known = len(output.read_text().splitlines())
    expected = {f"answered by 127.0.0.1:{port}" for port in ports}

    def have_answered():
        assert consumer.poll() is None, "a call has failed"
        lines = output.read_text().splitlines()[known:]
        return len(lines) >= count and expected <= set(lines)

    wait_until(have_answered)


@pytest.mark.long
def test_no_call_fails_while_each_server_and_then_a_provider_is_killed(terminals, tmp_path):
    """The balancer would hide a short gap, so the test also checks that no instance is replaced.

    At the end, all servers are down, and a new consumer still gets answers.
    """
    commands, output = terminals.commands, tmp_path / "answers"
    first, second = ports = [terminals.ports[port] for port in PORTS[3:]]
    terminals.run("secret")
    servers = {line: terminals.start(line) for line in commands["servers"]}
    providers = [terminals.start(line) for line in commands["providers"]]
    wait_until(lambda: terminals.instances().keys() == {first, second})
    registered = terminals.instances()
    with output.open("w") as file:
        consumer = terminals.start(*commands["consumer"], stdout=file)
    wait_for_answers(consumer, output, ports)

    for line, server in list(servers.items()):
        terminals.run("health")
        server.kill()
        wait_for_answers(consumer, output, ports, count=50)  # longer than gossip needs to notice
        listing = terminals.run("lookup")
        assert [] == [port for port in ports if str(port) not in listing]
        servers[line] = terminals.start(line)
    terminals.run("health")
    assert registered == terminals.instances()

    providers[0].kill()
    wait_until(lambda: terminals.instances() == {second: registered[second]})
    wait_for_answers(consumer, output, [second])

    for process in (*servers.values(), consumer):
        process.kill()
        process.wait()
    with output.open("w") as file:
        consumer = terminals.start(*commands["consumer"], stdout=file)
    wait_for_answers(consumer, output, [second])
