"""Writes with a condition, and the reads that agree with them."""
