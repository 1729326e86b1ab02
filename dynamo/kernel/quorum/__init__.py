"""Quorums: asking several nodes, and counting their answers."""
