"""The services and checks that are registered with this agent, which keeps the catalog current."""
