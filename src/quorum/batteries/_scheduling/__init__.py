"""Scheduled jobs: `jobs` is the API, `schedules` the replicated state, `scheduler` the loop."""
