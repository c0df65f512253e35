# The public names of `quorum.lowlevel`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from quorum.calls.releases import activate_release as activate_release
from quorum.errors import how_to_rejoin as how_to_rejoin
