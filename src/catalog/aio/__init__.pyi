# The public names of `catalog.aio`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from catalog.aio.kernel import KeptRow as KeptRow
from catalog.aio.kernel import Registry as Registry
from catalog.aio.kernel import RunningNode as RunningNode
from catalog.aio.kernel import RunningServer as RunningServer
from catalog.aio.kernel import Subscription as Subscription
from catalog.aio.kernel import connect_node as connect_node
from catalog.aio.kernel import open_node as open_node
from catalog.aio.kernel import open_replica as open_replica
from catalog.aio.standard import Agent as Agent
from catalog.aio.standard import Catalog as Catalog
from catalog.aio.standard import Held as Held
from catalog.aio.standard import LiveSession as LiveSession
from catalog.aio.standard import connect as connect
from catalog.aio.standard import open_catalog as open_catalog
