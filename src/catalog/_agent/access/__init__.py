"""Agent-side access control: the agent's tokens, its guard, and the server's supporting tasks."""
