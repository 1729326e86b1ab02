"""The engine of `dynamo apply`, which makes the cluster match a YAML file of buckets and keys.

rules     parses the file, plans the requests, and writes an export
cluster   reads the state, and sends the requests
"""
