"""Requests between agents.

connections   the caller's end: one connection to each agent, many requests at once
serving       the other end
frames        the format of what travels between them
listener      one port for several protocols
network       the interface behind which sockets, or a model of them, carry all of it
dispatch      decides which agent answers a request
forward       forwards requests to servers, and holds them while there is no leader

"""
