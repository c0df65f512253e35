"""The state machine: its interface, exactly-once sessions, and errors of one computer."""
