"""An agent's settings, from arguments, TOML files and the environment."""

PORT = 8300
"""The port of an agent, unless its settings name another one."""
