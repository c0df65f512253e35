"""Runs the state machine: applies entries, and takes its snapshots and digests."""
