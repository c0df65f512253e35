"""`open_replica` for threads. It is here so that it loads nothing of the registry."""

from typing import Final

import quorum
from catalog._cluster import open_replica as for_trio
from quorumkit._bridge.from_threads import opener

open_replica: Final = opener(for_trio.open_replica, quorum.blocking.Replica, for_trio.stopped)
