"""Settings of buckets: how they are stored, and those that belong to no other folder."""
