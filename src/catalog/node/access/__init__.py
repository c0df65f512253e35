"""Access control for what an agent answers by itself, without the servers."""
