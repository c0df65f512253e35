"""Subscriptions: a client's copy of some rows of a table, which the servers keep up to date.

feed.py           what a server sends for a group of rows, and who may see it
requests.py       the requests that carry it
server.py         their handlers
multiplexer.py    the client's transports
local_copy.py     the client's copy, which never goes back in time
subscriptions.py  the iterator for users, which resumes after errors
"""
