"""Background tasks, waiting, retries and leases."""
