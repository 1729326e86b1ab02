"""The index that lets the bucket table keep its tombstones on disk."""
