"""The part of a migration that runs in the command.

run           the steps of one run
bucket_sync   brings one bucket up to date
source        signs and sends requests to the source, all of which only read
store         the source's identity, buckets and settings
files         the source's listings and versions
attributes    a version's tags and locks, and which of them stay unknown
hidden_keys   finds the keys that MinIO does not list
inventory     sorts listings and planned changes in a temporary file
transfer      copies and verifies the content of a version
target        the client for the cluster
key_transfer  adds MinIO's users and service accounts
report        progress, counts, and what stays behind
"""
