"""The machine that the agent runs on: `/v1/agent/host`."""

from __future__ import annotations

import os
import platform
import shutil
import time
from typing import Any

from catalog.cluster.requests import InspectCluster
from catalog_agent.http.endpoint import Call
from catalog_agent.http.responses import Response
from quorumkit.system import memory_bytes


async def host(call: Call) -> Response:
    """Return the memory, the processors, the system and the disk of the agent's machine."""
    await call.ask(InspectCluster())
    return call.json(
        {
            "Memory": _memory(),
            "CPU": [{"cpu": number} for number in range(os.cpu_count() or 0)],
            "Host": {
                "hostname": platform.node(),
                "os": platform.system().lower(),
                "kernelVersion": platform.release(),
                "kernelArch": platform.machine(),
            },
            "Disk": _disk("/"),
            "CollectionTime": time.time_ns(),
            "Errors": None,
        }
    )


def _memory() -> dict[str, int]:
    total, available = memory_bytes()
    return {"total": total, "available": available, "used": total - available}


def _disk(path: str) -> dict[str, Any]:
    usage = shutil.disk_usage(path)
    return {"path": path, "total": usage.total, "free": usage.free, "used": usage.used}
