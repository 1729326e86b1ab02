"""The wire formats of inter-node messages and of clients' context tokens.

Batches and tokens begin with a format byte, so that the formats can evolve.
"""
