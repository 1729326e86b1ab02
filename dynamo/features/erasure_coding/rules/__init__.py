"""Erasure coding logic without I/O."""
