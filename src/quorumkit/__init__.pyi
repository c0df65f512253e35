# The public names of `quorumkit`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from quorumkit._bridge.callers import Facade as Facade
from quorumkit._bridge.from_asyncio import AsyncioCallers as AsyncioCallers
from quorumkit._bridge.from_threads import ThreadCallers as ThreadCallers
from quorumkit._bridge.from_threads import open_facade as open_facade
from quorumkit._bridge.portal import Ended as Ended
from quorumkit._bridge.portal import Portal as Portal
from quorumkit._bridge.portal import with_portal as with_portal
from quorumkit._bridge.user_functions import TaskCancelled as TaskCancelled
from quorumkit._bridge.user_functions import UserLoop as UserLoop
from quorumkit._bridge.user_functions import in_thread as in_thread
from quorumkit._bridge.user_functions import is_async as is_async
from quorumkit._collector import short_collections as short_collections
from quorumkit._durable_files import write_durably as write_durably
from quorumkit._errors import first_error as first_error
from quorumkit._errors import reason_of as reason_of
from quorumkit._event_log import log_event as log_event
from quorumkit._net.addresses import Address as Address
from quorumkit._net.addresses import address_list as address_list
from quorumkit._net.addresses import format_address as format_address
from quorumkit._net.addresses import is_srv_name as is_srv_name
from quorumkit._net.addresses import parse_address as parse_address
from quorumkit._net.listeners import open_tcp_listeners as open_tcp_listeners
from quorumkit._net.listeners import plain_host as plain_host
from quorumkit._net.ports import free_ports as free_ports
from quorumkit._net.strict_cbor import STRICT as STRICT
from quorumkit._progress import note_progress as note_progress
from quorumkit._progress import show_progress as show_progress
from quorumkit._settings import from_table as from_table
from quorumkit._system import RELOAD_SIGNALS as RELOAD_SIGNALS
from quorumkit._system import STOP_SIGNALS as STOP_SIGNALS
from quorumkit._system import allow_open_files as allow_open_files
from quorumkit._system import describe_errno as describe_errno
from quorumkit._system import end_process_group as end_process_group
from quorumkit._system import explain_failed_start as explain_failed_start
from quorumkit._system import open_socket as open_socket
from quorumkit._system import require_real_threads as require_real_threads
from quorumkit._system import switch_threads_often as switch_threads_often
from quorumkit._system import sync_directory as sync_directory
from quorumkit._system import sync_file as sync_file
from quorumkit._tasks.backoff import pauses as pauses
from quorumkit._tasks.nursery import background_tasks as background_tasks
from quorumkit._tasks.outage import Outage as Outage
from quorumkit._tls.certificates import CertificateExpiry as CertificateExpiry
from quorumkit._tls.certificates import Certificates as Certificates
