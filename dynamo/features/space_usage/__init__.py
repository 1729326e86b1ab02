"""What holds the space of a disk that is full or nearly full.

It implements the self-check's `SpaceMeter`. `dynamo.ops.problems.rules.space_advice` has the words.

    service          divides the disk's usage by the counters that the store keeps
    bucket_scans     splits a bucket's size into current files, old versions and uploads
"""
