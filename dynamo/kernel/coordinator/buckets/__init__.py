"""Changes of buckets, which all members store, and the totals of their files."""
