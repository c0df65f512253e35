"""Our additions to the paper and the thesis.

- Safety when operators make mistakes: `identity` (IDs of disks and clusters), `lineage` (recovered
  clusters) and `screening` (messages that no correct server sends).
- Replicas that differ: `comparison` finds them, and `outvoted` keeps them from answering.
- For state machines: `clock` (cluster time), `versions` (rolling upgrades) and `backlog` (a limit
  for a slow machine).
- For monitoring: `readiness`, `redundancy` (members that are behind) and `statistics`.
- For speed: `confirmation` (cheap rounds for reads) and `thrift` (rounds to a majority only).
"""
