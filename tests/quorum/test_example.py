"""The opening example of the package runs as it is printed."""

from __future__ import annotations

import re
from typing import Any

from attrs import define, field

import quorum
from quorumkit import free_ports


@define
class Hall:
    sold: dict[int, str] = field(factory=dict)

    @quorum.command
    def sell(self, seat: int, guest: str) -> None:
        self.sold[seat] = guest


async def test_the_opening_example_runs(tmp_path, monkeypatch):
    """The first example that a reader copies must work. Here its cluster has one member."""
    monkeypatch.chdir(tmp_path)
    lines = [line for line in (quorum.__doc__ or "").splitlines() if line.startswith("    ")]
    body = re.sub(r'"ann=.*"', f'"ann=127.0.0.1:{free_ports(1)[0]}"', "\n".join(lines))
    names: dict[str, Any] = {"quorum": quorum, "Hall": Hall}
    exec(f"async def main():\n{body}\n        return await hall.read(lambda it: it.sold)", names)

    assert {7: "eva"} == await names["main"]()


def test_every_public_name_is_there():
    """Every name in `__all__` exists."""
    assert all(hasattr(quorum, name) for name in quorum.__all__)
