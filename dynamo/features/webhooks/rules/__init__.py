"""The rules of webhooks and the form of their events, without I/O."""
