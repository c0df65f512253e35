"""Consul's DNS interface in front of a catalog: an adapter without registry logic of its own.

names      what a name asks for
records    resource records
zone       the records for nodes and services
replies    a response of the right size for a query
resolve    the catalog's reply to a name
cache      keeps parsed questions and encoded responses
watchdog   ends lookups that no server can answer
datagrams  UDP sockets that answer from the address that was queried
server     UDP and TCP, with limits; recursors for the names of others
settings   TTLs, domains, recursors
"""
