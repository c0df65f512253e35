"""In a process of ours, no garbage collection visits a large state, and nothing leaks for that."""

import subprocess
import sys
import weakref
from textwrap import dedent

import pytest

from quorum._objects.commands import encode
from quorum.lowlevel import Replicated
from tests.quorum.values.test_mismatches import Shop, last_result

PRELUDE = """
import gc, sys
from quorumkit import _collector as collector

# A collection takes as long as it has survivors, so the speed of this machine does not matter.
visited = []
def clock():
    visited.append(len(gc.get_objects()))
    return 0 if len(visited) % 2 else collector.COLLECTION_SECONDS_MAX * visited[-1] / 50_000
collector.thread_time = clock
"""


def run(program):
    """Run it in another process, because a frozen object stays frozen."""
    line = [sys.executable, "-c", PRELUDE + dedent(program)]
    done = subprocess.run(line, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr


def test_gc_work_does_not_grow_with_the_state():
    """None visits even a third of the final state."""
    run("""
        with collector.short_collections():
            state = [[number] for number in range(1_500_000)]
        assert 0 < max(visited) < 500_000, visited
    """)


def test_replaced_records_and_short_lived_cycles_are_freed():
    """The memory stays level while a frozen state is replaced again and again."""
    run("""
        def make_record():
            cycle = []
            cycle.append(cycle)
            return [[]]

        sizes = []
        with collector.short_collections():
            for _ in range(8):
                state = [make_record() for _ in range(100_000)]
                gc.collect()
                sizes.append(sys.getallocatedblocks())
        assert gc.get_freeze_count() > 100_000
        assert sizes[-1] - sizes[1] < 1000, sizes
    """)


def test_the_result_of_a_failed_command_does_not_keep_the_state_alive():
    """If that result were a frozen cycle, a state that a snapshot has replaced would leak."""
    machine = Replicated(Shop())
    machine.restore(machine.snapshot())
    replaced = weakref.ref(machine.state)
    result = last_result(machine, encode(Shop.drop_last))
    machine.restore(machine.snapshot())
    assert replaced() is None
    assert "self.orders.pop()" in str(result.traceback())


@pytest.mark.long
def test_connections_do_not_leak_after_gc_freeze(tmp_path):
    """`serve` also leaves the application's garbage collector alone."""
    run(f"""
        import subprocess, time
        from quorumkit import free_ports
        from quorum import blocking
        from quorum.batteries import Dict
        from quorumkit._tls.secret import new_secret

        CLIENTS = '''if True:
            import contextlib, sys
            from quorum import blocking
            from quorum.batteries import Dict
            with contextlib.ExitStack() as stack:
                for number in range(20):
                    client = stack.enter_context(blocking.connect(sys.argv[1], secret=sys.argv[2]))
                    client.do(Dict.put, number, [number])
                input("connected")
        '''
        address, secret = f"127.0.0.1:{{free_ports(1)[0]}}", new_secret()
        with blocking.serve(Dict(), data_dir={str(tmp_path)!r}, bind=address, secret=secret):
            assert not gc.callbacks
            line = [sys.executable, "-c", CLIENTS, address, secret]
            with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as clients:
                assert clients.stdout.read(1)
                gc.collect()
                gc.freeze()
                clients.kill()
            time.sleep(1)
            gc.collect()
            gc.disable()
            gc.unfreeze()
            assert (leaked := gc.collect()) < 100, leaked
    """)
