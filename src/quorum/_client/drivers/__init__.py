"""Three drivers for `quorum._client.core`. Each moves bytes, keeps a timer and wakes callers."""
