"""The `quorum` command. The entry point is in `app`, and each subcommand has its own module."""
