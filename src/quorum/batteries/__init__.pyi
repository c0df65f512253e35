# The public names of `quorum.batteries`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from quorum.batteries.containers import Counter as Counter
from quorum.batteries.containers import Dict as Dict
from quorum.batteries.containers import Queue as Queue
from quorum.batteries.containers import Set as Set
from quorum.batteries.containers import wait_item as wait_item
from quorum.batteries.election import lead as lead
from quorum.batteries.election import leading as leading
from quorum.batteries.job_records import JobStatus as JobStatus
from quorum.batteries.job_records import Run as Run
from quorum.batteries.job_records import RunStatus as RunStatus
from quorum.batteries.jobs import every as every
from quorum.batteries.leases import Change as Change
from quorum.batteries.leases import Changes as Changes
from quorum.batteries.leases import ChangesLost as ChangesLost
from quorum.batteries.leases import Lease as Lease
from quorum.batteries.leases import Leases as Leases
from quorum.batteries.lock import LeaseLost as LeaseLost
from quorum.batteries.lock import Lock as Lock
from quorum.batteries.lock import Locks as Locks
from quorum.batteries.lock import Token as Token
from quorum.batteries.lock import hold as hold
from quorum.batteries.schedules import Schedules as Schedules
from quorum.batteries.value import Value as Value
from quorum.objects.table import Table as Table
