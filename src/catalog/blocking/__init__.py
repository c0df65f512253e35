"""The catalog for synchronous code: the same methods, each returns when it is done.

    with catalog.blocking.connect("127.0.0.1:8300") as registry:
        registry.put("greeting", b"hello")
        with registry.registered(Service("web", port=8080)):
            with within(30.0, registry.lock("jobs/nightly")) as held:
                work(held.token)
                held.check()

Any thread may call. One thread runs trio, for all connections of this process. It renews sessions
and updates subscriptions while the caller does other work.

Threads cannot be cancelled, so a block continues when its lock is lost. `held.lost` then gives the
reason, and both `held.check()` and the end of the block raise `SessionLost`. There are no default
timeouts: `within` limits entering a block, and `fail_after` limits all calls inside it.
"""

from quorumkit.lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi
