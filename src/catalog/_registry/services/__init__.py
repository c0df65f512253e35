"""Nodes with their services and checks.

values, checks  what users register and read
tables          the rows that servers store, and the indexes that a write advances
part            the commands and queries
"""
