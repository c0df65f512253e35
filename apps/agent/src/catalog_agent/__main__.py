"""`python -m catalog_agent` is the `catalog` command."""

import sys

from catalog_agent.cli import main

if __name__ == "__main__":
    sys.exit(main())
