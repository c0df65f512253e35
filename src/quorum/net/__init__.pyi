from quorum.net.framing import MAGIC as MAGIC
from quorum.net.framing import PREFIX as PREFIX
from quorum.net.link import CarriesClients as CarriesClients
from quorum.net.link import Link as Link
from quorum.net.link import Receiver as Receiver
