"""A server of a self-forming cluster. Usage: counter_cluster.py NAME HOST:PORT SEED:PORT DIR."""

import sys
from signal import SIGTERM, signal

from catalog import AgentConfig, blocking
from quorum.batteries import Counter

name, bind, seed, home = sys.argv[1:] if len(sys.argv) == 5 else sys.exit(__doc__)
config = AgentConfig(
    name, server=True, bind=bind, data_dir=home, bootstrap_expect=3, join=[seed], retry_join=300
)
signal(SIGTERM, lambda *_: sys.exit())  # hand over leadership, and save the state
with blocking.open_replica(config, Counter()) as counter:
    for total in counter.watch(Counter.get):
        print(total, flush=True)
