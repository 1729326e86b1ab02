"""Version ordering and history, without I/O."""
