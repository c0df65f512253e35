"""The internals of `quorum bench`, shared with the repository's benchmarks.

`cluster` starts and controls node programs. `node` is the program for a replicated class, which
issues the `calls` in a closed loop (`load`). `show` prints and plots the results.
"""
