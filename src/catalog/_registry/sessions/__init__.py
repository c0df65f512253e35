"""Sessions, which end with their time to live, their node or one of their checks."""
