"""The state machine: its interface, exactly-once sessions and host-local errors."""
