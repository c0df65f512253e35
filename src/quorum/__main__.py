"""Makes `python -m quorum` equivalent to the `quorum` command."""

import sys

from quorum._cli.app import main

if __name__ == "__main__":
    sys.exit(main())
