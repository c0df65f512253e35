"""The trio driver, which performs the package's I/O."""
