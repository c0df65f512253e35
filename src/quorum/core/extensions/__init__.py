"""Our additions to the paper and the thesis; `quorum.core.raft` calls each of them."""
