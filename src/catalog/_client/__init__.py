"""Client-side code: subscriptions, locks and service registrations."""
