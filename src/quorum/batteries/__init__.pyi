# The public names of `quorum.batteries`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from quorum._objects.table import Selection as Selection
from quorum._objects.table import Table as Table
from quorum.batteries._containers import Counter as Counter
from quorum.batteries._containers import Dict as Dict
from quorum.batteries._containers import Queue as Queue
from quorum.batteries._containers import Set as Set
from quorum.batteries._containers import wait_item as wait_item
from quorum.batteries._election import leading as leading
from quorum.batteries._job_records import JobStatus as JobStatus
from quorum.batteries._job_records import Run as Run
from quorum.batteries._job_records import RunStatus as RunStatus
from quorum.batteries._keep_alive import keep_alive as keep_alive
from quorum.batteries._leases import Change as Change
from quorum.batteries._leases import Changes as Changes
from quorum.batteries._leases import ChangesLost as ChangesLost
from quorum.batteries._leases import Lease as Lease
from quorum.batteries._leases import Leases as Leases
from quorum.batteries._lock import LeaseLost as LeaseLost
from quorum.batteries._lock import Lock as Lock
from quorum.batteries._lock import Locks as Locks
from quorum.batteries._lock import Token as Token
from quorum.batteries._lock import hold as hold
from quorum.batteries._scheduling.jobs import every as every
from quorum.batteries._scheduling.schedules import Schedules as Schedules
from quorum.batteries._value import Value as Value
from quorum.errors import LockHeld as LockHeld
