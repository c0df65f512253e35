"""A client-side load balancer for calling services, and registration for web applications.

    http = httpx.Client(transport=catalog_balancer.httpx.Transport(Balancers()))
    http.get("http://web/")

    pool        the rules: choice and retries; sans-IO
    outliers    the rules of ejection; sans-IO
    balancer    one service's pool for threads, trio and asyncio
    discovery   keeps the balancers up to date from the registry
    httpx, httpx2, requests, aiohttp    adapters; each imports its library
    asgi        registers an ASGI application while it runs
    health      asks that application whether it can serve

See apps/balancer/docs/calling.md.
"""

from catalog_balancer.asgi import Registered
from catalog_balancer.balancer import Balancer, Pick
from catalog_balancer.discovery import Balancers
from catalog_balancer.outliers import Failure
from catalog_balancer.pool import BalancerConfig, Endpoint, EndpointStatistics, NoInstance, Pool

__all__ = [
    "Balancer",
    "BalancerConfig",
    "Balancers",
    "Endpoint",
    "EndpointStatistics",
    "Failure",
    "NoInstance",
    "Pick",
    "Pool",
    "Registered",
]
