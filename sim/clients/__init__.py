"""Simulated clients: workload generators, and the code that executes and records operations."""
