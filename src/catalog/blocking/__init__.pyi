# The public names of `catalog.blocking`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from catalog.blocking.kernel import KeptRow as KeptRow
from catalog.blocking.kernel import Registry as Registry
from catalog.blocking.kernel import RunningNode as RunningNode
from catalog.blocking.kernel import RunningServer as RunningServer
from catalog.blocking.kernel import Subscription as Subscription
from catalog.blocking.kernel import connect_node as connect_node
from catalog.blocking.kernel import open_node as open_node
from catalog.blocking.kernel import open_replica as open_replica
from catalog.blocking.standard import Agent as Agent
from catalog.blocking.standard import Catalog as Catalog
from catalog.blocking.standard import Held as Held
from catalog.blocking.standard import LiveSession as LiveSession
from catalog.blocking.standard import connect as connect
from catalog.blocking.standard import open_catalog as open_catalog
from quorumkit.bridge.from_threads import fail_after as fail_after
from quorumkit.bridge.from_threads import within as within
