"""The `quorum` command. The entry point is in `app`, and each subcommand has its own module.

`bench_harness` has the processes, the load and the charts of `quorum bench`.
"""
