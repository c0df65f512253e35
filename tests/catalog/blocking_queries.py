"""A blocking query for a service, as the HTTP API makes it."""

from catalog import Consistency, ReadOptions
from catalog.lowlevel import Lookups


async def wait_change(catalog, name, after, wait=300.0):
    """Return the healthy instances once the service's index exceeds `after`, or time is up."""
    options = ReadOptions(Consistency.STALE, after=after, wait=wait)
    return (await catalog.call(Lookups.lookup, name, options, healthy=True)).value
