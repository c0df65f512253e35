"""The features of the standard registry. Each is written with the kernel's public API."""
