"""Webhook and mirror delivery logic that needs no I/O."""
