"""Three drivers for `quorum._remote.core`. Each moves bytes, keeps a timer and wakes callers."""
