"""Low-level storage: the key-value engine, chunk files and group commit. Unaware of records."""
