"""Encrypted files, with a key of the cluster or of the client.

`service.Encryption` is the coordinator's `Cipher`, and chooses the keys. `rules` has AES itself.
"""
