"""A worker works even if it was forked in C, without Python's hooks, as uWSGI does."""

import os
import subprocess
import sys

import pytest

from quorumkit import free_ports

pytestmark = [pytest.mark.long, pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")]

PROGRAM = """
import asyncio, ctypes, os, signal, sys, tempfile, time, traceback
from pathlib import Path
import quorum
from quorum import aio, blocking
from quorum.batteries import Counter

port, style = int(sys.argv[1]), sys.argv[2]
config = quorum.Config(heartbeat=0.5, election_timeout=1.5)

def activity_of_other_threads():
    files = Path("/proc/self/task").glob("*/schedstat")
    return {file: file.read_text() for file in files if int(file.parent.name) != os.getpid()}

def fork_in_c():
    # CPython supports such a fork only while no other thread wants the GIL. If one has woken up
    # meanwhile, the child is discarded before it does any work.
    while True:
        go, give_go = os.pipe()
        before = activity_of_other_threads()
        time.sleep(0.05)
        if (worker := ctypes.PyDLL(None).fork()) == 0:
            signal.alarm(30)
            os.read(go, 1)
            return 0
        if activity_of_other_threads() == before:
            os.write(give_go, b".")
            return worker
        os.kill(worker, signal.SIGKILL)
        os.waitpid(worker, 0)

def in_worker(work):
    if (worker := fork_in_c()) == 0:
        try:
            work()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    assert os.waitpid(worker, 0)[1] == 0

def own_replica():
    with tempfile.TemporaryDirectory() as directory:
        members = quorum.lowlevel.Members(["b"])
        storage = quorum.lowlevel.JournalStorage(
            directory, name="b", cluster="own", members=members
        )
        links = quorum.lowlevel.MemoryNetwork().link("b")
        with blocking.open_replica("b", Counter(), storage=storage, links=links) as own:
            assert own.do(Counter.add) == 1
            own.server.take_snapshot()
        storage = quorum.lowlevel.JournalStorage(directory, name="b", cluster="own")
        links = quorum.lowlevel.MemoryNetwork().link("b")
        with blocking.open_replica("b", Counter(), storage=storage, links=links) as own:
            assert own.read(Counter.get) == 1  # it was restored in a thread of trio

def work():
    try:
        replica.do(Counter.add)
    except quorum.Stopped as error:
        assert "forked" in str(error)
    own_replica()
    if style == "aio":
        asyncio.run(client.do(Counter.add))
    else:
        client.do(Counter.add)
        assert client.inner._token == "kept"
        in_worker(lambda: client.do(Counter.add, 0))
        client.close()

storage = quorum.lowlevel.MemoryStorage(members=quorum.lowlevel.Members(["a"]))
links = quorum.lowlevel.TcpLinks("a", "test", bind=("127.0.0.1", port))
with blocking.open_replica("a", Counter(), storage=storage, links=links, config=config) as replica:
    address, loop = f"localhost:{port}", asyncio.new_event_loop()  # a thread resolves this name
    if style == "aio":
        client = loop.run_until_complete(aio.connect(address).open())
        add = lambda: loop.run_until_complete(client.do(Counter.add))
    else:
        client = blocking.connect(address).open().with_token("kept")
        add = lambda: client.do(Counter.add)
    add()
    in_worker(work)
    in_worker(work)
    print(add())
    loop.run_until_complete(client.close()) if style == "aio" else client.close()
"""


@pytest.mark.parametrize("style", ["blocking", "aio"])
def test_a_worker_uses_the_client_that_its_parent_has_connected(style):
    """It gets a session and threads of its own, and the parent's connection continues."""
    program = [sys.executable, "-c", PROGRAM, str(*free_ports(1)), style]
    done = subprocess.run(program, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout) == (0, "4\n"), done.stderr


HELD_LOCKS = """
import os, signal, threading, time
from quorumkit._bridge.portal import open_portal
from quorumkit import _bridge as bridge, _caching as caching

bridge.portal.FORK_SECONDS_MAX = 60
lock, begun = threading.Lock(), threading.Semaphore(0)

class Slow:
    seconds = 999
    @caching.cached_property
    def value(self):
        if self.seconds:
            begun.release(), time.sleep(self.seconds)

def hold():
    with lock:
        begun.release(), time.sleep(0.5)

with open_portal() as portal:
    threading.Thread(target=lambda: Slow().value, daemon=True).start()
    portal.call_soon(hold)
    begun.acquire(), begun.acquire()
    if not os.fork():
        signal.alarm(20)
        Slow.seconds = 0
        Slow().value, lock.acquire()
        os._exit(0)
    assert os.wait()[1] == 0
"""


def test_a_fork_inherits_no_held_lock():
    """The trio thread is within a library, and another thread computes a property."""
    subprocess.run([sys.executable, "-c", HELD_LOCKS], check=True, timeout=120)


def test_under_mod_wsgi_the_error_names_the_setting():
    """By default it replaces `signal.signal` with a function that does nothing."""
    host = "import signal, sys; sys.modules['mod_wsgi'] = sys; signal.signal = lambda *_: None\n"
    code = "from quorum.blocking import connect; connect('127.0.0.1:1').open()"
    line = [sys.executable, "-c", host + code]
    done = subprocess.run(line, capture_output=True, text=True, check=False, timeout=120)
    assert "WSGIRestrictSignal Off" in done.stderr
