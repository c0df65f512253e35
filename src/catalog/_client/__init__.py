"""The code for a program that uses a registry: subscriptions, locks and registered services."""
