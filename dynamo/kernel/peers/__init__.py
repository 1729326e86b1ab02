"""Requests between nodes: a node's data behind one interface, here or on a peer."""
