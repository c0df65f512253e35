"""Several simulated data centres, and the links between them.

federation  one run from a seed: faults between and within the data centres, then a quiet time
invariants  properties that hold between data centres
workload    users that send requests to their own and to other data centres
"""
