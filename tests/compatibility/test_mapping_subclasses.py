"""0.9 stored subclasses of `dict` by their items. The advised registration loads that data."""

import subprocess
import sys

import pytest

from tests.compatibility.releases import NEW

AUCTION = """
import os, sys
from dataclasses import dataclass, field
from datetime import date
from operator import neg
from sortedcontainers import SortedDict
import quorum.blocking
from quorum.settings import Settings

@dataclass
class Auction:
    bids: SortedDict[int, date] = field(default_factory=lambda: SortedDict(neg))
    untyped: SortedDict = field(default_factory=lambda: SortedDict(neg))

    @quorum.command
    def bid(self, price: int) -> str:
        self.bids[price], self.untyped[price] = date(2000 + price, 1, 1), "ann"
        return f"{[day.year for day in self.bids.values()]} {list(self.untyped)}"

if "register" in sys.argv:
    quorum.register_type(SortedDict, dict, dict, lambda items: SortedDict(neg, items))
data_dir = "data_dir" if hasattr(Settings, "data_dir") else "directory"  # in 0.9
with quorum.blocking.serve(Auction(), timeout=60, **{data_dir: "data"}) as auction:
    print(auction.do(Auction.bid, int(sys.argv[1])), flush=True)
    if "crash" in sys.argv:
        os._exit(0)
"""


@pytest.mark.long
@pytest.mark.parametrize("ending", ["stop", "crash"])
def test_a_sorted_dict_loads_once_it_is_registered(release_0_9, tmp_path, ending):
    def run(library, *arguments):
        line, env = [sys.executable, "auction.py", *arguments], library.environment
        done = subprocess.run(
            line, cwd=tmp_path, env=env, capture_output=True, text=True, check=False
        )
        return done.stdout + done.stderr

    (tmp_path / "auction.py").write_text(AUCTION)
    assert "[2050] [50]" in run(release_0_9, "50", ending)
    assert "SortedDict is not a supported type" in run(NEW, "70")
    assert "[2090, 2050] [90, 50]" in run(NEW, "90", "register")
