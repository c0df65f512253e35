"""The agent's default ports, and the syntax of addresses other than `host:port`."""

PORT = 8300
"""The port in the default of `AgentConfig.bind`."""
DEFAULT_AGENT = f"127.0.0.1:{PORT}"
"""The address at which programs look for their agent."""
PORT_WAN = 8302
"""The port of a server for other data centres, as in Consul."""
UNIX = "unix://"
"""The prefix of an address that is the path of a Unix socket."""
