"""Changes of the ring: how members agree on them, and how data stays readable meanwhile."""
