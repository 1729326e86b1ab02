"""Encrypted files, with a key of the cluster or of the client."""
