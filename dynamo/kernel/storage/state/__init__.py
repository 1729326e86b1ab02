"""A node's stored state: its identity, the members it knows, the buckets, and the ring's layout."""
