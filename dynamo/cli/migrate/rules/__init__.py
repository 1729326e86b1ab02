"""The logic of `dynamo migrate` that needs no I/O.

plan           compares the history of a file with its copy
verification   checks content against the source's ETag and checksum
inspection     decodes MinIO's answer to a search of its drives
drives         decides between drives that disagree about a version's tags and locks
documents      compares two readings of a bucket's settings
"""
