"""A node's stored state: its identity, the members it knows, and the ring's layout."""
