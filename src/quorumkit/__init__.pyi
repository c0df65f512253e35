# The public names of `quorumkit`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from quorumkit.addresses import Address as Address
from quorumkit.addresses import address_list as address_list
from quorumkit.addresses import format_address as format_address
from quorumkit.addresses import is_srv_name as is_srv_name
from quorumkit.addresses import parse_address as parse_address
from quorumkit.backoff import pauses as pauses
from quorumkit.bridge.callers import Facade as Facade
from quorumkit.bridge.from_asyncio import AsyncioCallers as AsyncioCallers
from quorumkit.bridge.from_threads import ThreadCallers as ThreadCallers
from quorumkit.bridge.from_threads import open_facade as open_facade
from quorumkit.bridge.portal import Ended as Ended
from quorumkit.bridge.portal import Portal as Portal
from quorumkit.bridge.portal import with_portal as with_portal
from quorumkit.bridge.user_functions import TaskCancelled as TaskCancelled
from quorumkit.bridge.user_functions import UserLoop as UserLoop
from quorumkit.bridge.user_functions import in_thread as in_thread
from quorumkit.bridge.user_functions import is_async as is_async
from quorumkit.certificates import CertificateExpiry as CertificateExpiry
from quorumkit.certificates import Certificates as Certificates
from quorumkit.collector import short_collections as short_collections
from quorumkit.durable_files import write_durably as write_durably
from quorumkit.errors import first_error as first_error
from quorumkit.errors import reason_of as reason_of
from quorumkit.event_log import log_event as log_event
from quorumkit.listeners import open_tcp_listeners as open_tcp_listeners
from quorumkit.listeners import plain_host as plain_host
from quorumkit.nursery import background_tasks as background_tasks
from quorumkit.outage import Outage as Outage
from quorumkit.ports import free_ports as free_ports
from quorumkit.progress import note_progress as note_progress
from quorumkit.progress import show_progress as show_progress
from quorumkit.settings import from_table as from_table
from quorumkit.strict_cbor import STRICT as STRICT
from quorumkit.system import RELOAD_SIGNALS as RELOAD_SIGNALS
from quorumkit.system import STOP_SIGNALS as STOP_SIGNALS
from quorumkit.system import allow_open_files as allow_open_files
from quorumkit.system import describe_errno as describe_errno
from quorumkit.system import end_process_group as end_process_group
from quorumkit.system import explain_failed_start as explain_failed_start
from quorumkit.system import open_socket as open_socket
from quorumkit.system import require_real_threads as require_real_threads
from quorumkit.system import switch_threads_often as switch_threads_often
from quorumkit.system import sync_directory as sync_directory
from quorumkit.system import sync_file as sync_file
