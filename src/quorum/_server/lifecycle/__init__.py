"""Rare events in a server's life: restart, recovery, upgrade, repair and shutdown."""
