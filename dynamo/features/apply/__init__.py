"""`dynamo apply`: makes the cluster match a YAML file of buckets and access keys.

It is a client of the REST API, and stores nothing of its own.

rules       parses the file, plans the requests, and writes an export
cluster     reads the state, and sends the requests
command     asks and reports
api         on the node: finds public buckets, and foresees refusals
rehearsal   on the node: takes a plan's steps on a copy of the bucket table
"""
