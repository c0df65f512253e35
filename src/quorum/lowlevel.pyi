# The public names of `quorum.lowlevel`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from quorum.calls.releases import activate_release as activate_release
from quorum.calls.session import Session as Session
from quorum.calls.session import open_session as open_session
from quorum.core.messages import Entries as Entries
from quorum.core.messages import Members as Members
from quorum.core.raft import Statistics as Statistics
from quorum.errors import how_to_rejoin as how_to_rejoin
from quorum.machine.sessions import Sessions as Sessions
from quorum.machine.state_machine import CommandMachine as CommandMachine
from quorum.machine.state_machine import Failed as Failed
from quorum.machine.state_machine import OnDisk as OnDisk
from quorum.machine.state_machine import StateMachine as StateMachine
from quorum.machine.state_machine import WithoutResult as WithoutResult
from quorum.net.memory import MemoryNetwork as MemoryNetwork
from quorum.net.tcp import TcpLinks as TcpLinks
from quorum.objects.commands import encode as encode
from quorum.objects.expiring import Expiring as Expiring
from quorum.objects.guarded import attachment as attachment
from quorum.objects.replicated_object import Replicated as Replicated
from quorum.remote.client import Status as Status
from quorum.remote.service import accept_clients as accept_clients
from quorum.replica.replica import open_replica as open_replica
from quorum.storage.journal_storage import JournalStorage as JournalStorage
from quorum.storage.memory_storage import MemoryStorage as MemoryStorage
from quorum.trio.server import open_server as open_server
