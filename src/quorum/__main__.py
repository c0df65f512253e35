"""Makes `python -m quorum` the same as the command `quorum`."""

import sys

from quorum._cli.app import main

if __name__ == "__main__":
    sys.exit(main())
