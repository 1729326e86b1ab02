"""Detects a corrupt store at startup, and rebuilds it from its readable rows."""
