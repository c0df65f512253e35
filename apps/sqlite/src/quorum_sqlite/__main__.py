"""`python -m quorum_sqlite` is the `quorum-sqlite` command."""

from quorum_sqlite.cli import main

raise SystemExit(main())
