"""Our additions to the paper and the thesis.

- Protection from operator error: `identity` (disk and cluster IDs), `lineage` (recovered clusters)
  and `validation` (messages that no correct server sends).
- Divergence: `comparison` detects it, and `diverged` stops diverged replicas from serving requests.
- For state machines: `clock` (cluster time), `versions` (rolling upgrades) and `backlog`
  (backpressure).
- For monitoring: `readiness`, `redundancy` (lagging members) and `statistics`.
- For speed: `confirmation` (cheap rounds for reads), `thrift` (rounds to a majority only) and
  `offers` (a follower commits without asking the leader).
"""
