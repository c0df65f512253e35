"""What runs in the program that uses a registry: subscriptions, locks and registered services."""
