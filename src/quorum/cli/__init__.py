"""The tools of an operator, one module for each subcommand."""
