"""Runs the command `python -m catalog serve`."""

import sys

from catalog._serve import main

if __name__ == "__main__":
    sys.exit(main())
