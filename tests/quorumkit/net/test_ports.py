import subprocess
import sys

from quorumkit._net import ports


def test_a_port_that_is_not_bound_yet_is_given_to_no_other_process():
    """Two benchmarks or demos may start together. The other one is offered only our block."""
    first = ports.free_ports(1)[0] // ports.BLOCK_PORTS * ports.BLOCK_PORTS
    other = f"""
from quorumkit._net import ports
ports.PORTS = range({first}, {first + ports.BLOCK_PORTS})
ports.free_ports(1)
"""
    ended = subprocess.run(
        [sys.executable, "-c", other], capture_output=True, text=True, check=False
    )

    assert "fewer than 1 ports are free" in ended.stderr
