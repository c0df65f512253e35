from quorum.net._framing import MAGIC as MAGIC
from quorum.net._framing import PREFIX as PREFIX
from quorum.net._link import CarriesClients as CarriesClients
from quorum.net._link import Link as Link
from quorum.net._link import Receiver as Receiver
