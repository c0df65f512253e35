"""The command `quorum`. Its entry point is in `app`, and each subcommand has a module."""
