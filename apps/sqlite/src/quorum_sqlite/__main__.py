"""`python -m quorum_sqlite` is the command `quorum-sqlite`."""

from quorum_sqlite.cli import main

raise SystemExit(main())
