"""Connections to SQL databases: one module per database, and `base` for all others.

A driver returns the complete result of a statement or raises an error, whatever defaults the server
has for the node's login. Its settings last for one transaction or statement, so connections can be
shared among sources, and through a pooler such as PgBouncer.

`sharing` gives the sources of one database the same driver. Its `pool` opens and keeps the
connections, and `limiter` decides which source gets the next one.
"""
