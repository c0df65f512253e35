# The public names of `quorum.lowlevel`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from quorum._calls.session import Session as Session
from quorum._calls.session import open_session as open_session
from quorum._client.client import Status as Status
from quorum._core.messages import Entries as Entries
from quorum._core.messages import Members as Members
from quorum._core.raft import Statistics as Statistics
from quorum._machine.sessions import Sessions as Sessions
from quorum._machine.state_machine import CommandMachine as CommandMachine
from quorum._machine.state_machine import Failed as Failed
from quorum._machine.state_machine import OnDisk as OnDisk
from quorum._machine.state_machine import StateMachine as StateMachine
from quorum._machine.state_machine import WithoutResult as WithoutResult
from quorum._objects.commands import encode as encode
from quorum._objects.expiring import Expiring as Expiring
from quorum._objects.guarded import attachment as attachment
from quorum._objects.replicated_object import Replicated as Replicated
from quorum._replica.releases import activate_release as activate_release
from quorum._replica.replica import open_replica as open_replica
from quorum._replica.service.service import accept_clients as accept_clients
from quorum._server.startup import open_server as open_server
from quorum._values.changes import SeenResult as SeenResult
from quorum.net._memory import MemoryNetwork as MemoryNetwork
from quorum.net._tcp import TcpLinks as TcpLinks
from quorum.storage._journal_storage import JournalStorage as JournalStorage
from quorum.storage._memory_storage import MemoryStorage as MemoryStorage
