"""Finds out at a start if the store is damaged, and rebuilds it from what can be read."""
