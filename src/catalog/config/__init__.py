"""An agent's settings, from arguments, TOML files and the environment."""

PORT = 8300
"""The port of an agent, unless its settings name another one."""
DEFAULT_AGENT = f"127.0.0.1:{PORT}"
"""The address at which programs look for their agent."""
PORT_WAN = 8302
"""The port of a server for other data centres, as in Consul."""
JOIN_SECONDS = 30.0
"""Time for which `catalog agent` tries to join, unless a flag or its file sets another one."""
UNIX = "unix://"
"""The prefix of an address that is the path of a Unix socket."""
SERVERS_MAX = 9
"""The largest number of voters: more make each write slower, without a useful gain in safety."""
