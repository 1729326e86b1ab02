"""Asking several nodes and waiting for enough of them, within time limits."""
