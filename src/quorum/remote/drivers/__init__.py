"""Three drivers for `quorum.remote.core`. Each moves bytes, keeps a timer and wakes callers."""
