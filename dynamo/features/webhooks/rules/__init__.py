"""Webhook logic and event formats that need no I/O."""
