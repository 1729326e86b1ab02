"""Pure rules that derive problems and their remedies from a snapshot of a node's state."""
