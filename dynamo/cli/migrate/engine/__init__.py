"""The part of a migration that runs in the command.

run           the steps of one run
bucket_sync   brings one bucket up to date
source        signs and sends requests to the source, all of which only read
store         the source's identity, buckets and settings
files         the source's listings and versions
attributes    a version's tags and locks, and which of them stay unknown
listing       reads all versions of a bucket into the inventory
hidden_keys   reads MinIO's drives, and finds the keys that it does not list
stale_drives  corrects the tags and locks that MinIO lists from a stale drive
creation_date asks before copies are lost to a bucket that may be a new one
inventory     sorts listings and planned changes in a temporary file
transfer      copies and verifies the content of a version
target        the client for the cluster
key_transfer  adds MinIO's users and service accounts
report        progress, counts, and what stays behind
"""
