from quorum.net.link import CarriesClients as CarriesClients
from quorum.net.link import Link as Link
from quorum.net.link import Receiver as Receiver
