"""The deterministic, sans-IO protocol core: events go in, effects come out.

`Swim.step` takes events, such as `Received`, and returns effects, such as `Send`, which a driver
performs. `rumor.wire` turns messages into bytes. Neither imports trio. docs/reference/drivers.md
specifies what a driver must do, and examples/gossip_cores.py implements one for asyncio.

This module is provisional, and may change in any release.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in core.pyi
