"""The logic of a migration that needs no I/O.

protocol       the requests and responses between the command and a node
state          what a bucket records about its source, and which source may continue
entries        reads the source's listings and headers
plan           compares the history of a file with its copy
verification   checks content against the source's ETag and checksum
policies       converts MinIO's bucket policies, and finds the buckets that a key reaches
inspection     decodes MinIO's answer to a search of its drives
drives         decides between drives that disagree about a version's tags and locks
documents      compares two readings of a bucket's settings
"""
