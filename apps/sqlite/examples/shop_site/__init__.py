"""A small Django site. Only `settings.py` knows that its database is replicated."""
