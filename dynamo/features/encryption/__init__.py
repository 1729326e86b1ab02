"""Encryption at rest, for file contents (SSE-S3, SSE-C) and for stored credentials.

service       implements the coordinator's `Cipher` and selects the key for each file
sealing_keys  the cluster's master keys; also used by access keys, mirrors and webhooks
rules/        the ciphers
"""
