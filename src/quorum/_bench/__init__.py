"""The parts of `quorum bench`, which the benchmarks of the repository use too. They are not public.

`cluster` starts node programs and gives them orders; `node` is the program for a replicated class.
It makes the `calls` in a closed loop (`load`), and `show` prints and draws the results.
"""
