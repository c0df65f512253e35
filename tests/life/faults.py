"""Put faults of release 0.4 back, and show that a life finds each: `python -m tests.life.faults`.

The rows of `tests.sabotage` patch one process. A life has many, so they import an edited copy of
`src` instead. That takes minutes for each fault, and is no part of `pytest`.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import sys
from argparse import ArgumentParser
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from attrs import frozen

from tests.life.kinds.kind import ROOT, replace_once
from tests.life.life import Life
from tests.life.waiting import Failure

PATIENCE = 75.0
"""It is shorter than usual, because most of these lives end with a wait in vain."""


@frozen
class Fault:
    """An edit of a file in `src`, and a life that must fail in its last step because of it."""

    file: str
    right: str
    wrong: str
    life: Life
    symptom: str
    """A regular expression for the failure."""

    def is_found(self) -> bool:
        """Live with this fault, and print how that ends."""
        with TemporaryDirectory(prefix="life-") as folder:
            sources = shutil.copytree(ROOT / "src", Path(folder, "src"))
            replace_once(sources / self.file, self.right, self.wrong)
            try:
                with patch.dict(os.environ, PYTHONPATH=str(sources)):
                    self.life.live(Path(folder, "site"), PATIENCE)
            except Failure as failure:
                print(failure)
                is_last_step = f"in step {len(self.life.steps)}," in failure.__notes__[0]
                return is_last_step and re.search(self.symptom, str(failure)) is not None
        return False


FAULTS = {
    "new_disk_stays_empty": Fault(
        "quorum/core/roles.py",
        right='if peer is not None and peer.server_id in ("", server_id):',
        wrong="if peer is not None:",
        life=Life("sqlite", ["found", "lose_disk"]),
        symptom="not ready: receiving the state",
    ),
    "snapshot_goes_to_old_address": Fault(
        "quorum/net/tcp.py",
        right="addresses + peer.candidates(process)",
        wrong="[peer.given]",
        life=Life("sqlite", ["found", "replace_machine"]),
        symptom="not ready: receiving the state",
    ),
    "moved_site_keeps_old_addresses": Fault(
        "quorum/trio/addresses.py",
        right="await _store(loop, now, address)",
        wrong="pass",
        life=Life("sqlite", ["found", "move_site"]),
        symptom="no answer",
    ),
    "sqlite_cannot_be_recovered": Fault(
        "quorum/cli/recover.py",
        right=", ignore=_special_files",
        wrong="",
        life=Life("sqlite", ["found", "recover"]),
        symptom=r"`quorum recover .*` has failed:[\s\S]*socket",
    ),
    "registry_has_no_status": Fault(
        "catalog/node/server.py",
        right="_accept_operators(server, setup.links, machine)",
        wrong="pass",
        life=Life("registry", ["found"]),
        symptom="`quorum status .*` has failed:\nerror",
    ),
}


def main() -> int:
    """Try the faults that are asked for. Return 1 if one of them is not found."""
    parser = ArgumentParser(prog="python -m tests.life.faults", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=FAULTS, default=list(FAULTS))
    found = {name: FAULTS[name].is_found() for name in parser.parse_args().only}
    for name, is_found in found.items():
        print(f"{name}: {'found' if is_found else 'NOT FOUND'}")
    return 0 if all(found.values()) else 1


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines end, too
    sys.exit(main())
