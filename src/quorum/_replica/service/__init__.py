"""The service for clients."""
