"""Helpers that the node and the client share. They need only the standard library."""
