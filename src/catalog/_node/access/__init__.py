"""Access control at one agent: its own tokens, its guard, and what its server does for it."""
